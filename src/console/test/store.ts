/** A small S3 in memory, with one bucket and without multipart uploads. It counts its requests. */
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';

interface Stored {
  body: Buffer;
  tag: string;
  time: Date;
  labels: Record<string, string>;
}

type Answer = [status: number, body?: string | Buffer, headers?: Record<string, string | number>];

export interface Store {
  /** The variables with which a node finds this store. */
  environment: Record<string, string>;
  objects: Map<string, Stored>;
  requests: { method: string; key: string; range?: string; bytes: number }[];
  /** Runs before each request. It may delay the request, or return a status that refuses it. */
  intercept?: (method: string, key: string) => Promise<number | void>;
  stop: () => void;
}

/** `now` is the store's clock. */
export async function startStore(now: () => number = Date.now): Promise<Store> {
  const server = createServer(async (request, response) => {
    const url = new URL(request.url!, 'http://store');
    const key = decodeURIComponent(url.pathname).split('/').slice(2).join('/');
    const method = request.method === 'GET' && !key ? 'LIST' : request.method!;
    const sent = await buffer(request).catch(() => undefined);
    if (!sent) return;
    const refusal = await store.intercept?.(method, key);
    const [status, body = '', headers] = refusal ? failure(refusal, 'AccessDenied') : answer(method, key, url.searchParams, request, sent);
    store.requests.push({ method, key: key || (url.searchParams.get('prefix') ?? ''), range: request.headers.range, bytes: method === 'HEAD' ? 0 : body.length });
    response.writeHead(status, { 'Content-Length': Buffer.byteLength(body), Date: new Date(now()).toUTCString(), ...headers }).end(body);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const environment = {
    AWS_ENDPOINT_URL: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    AWS_ACCESS_KEY_ID: 'id',
    AWS_SECRET_ACCESS_KEY: 'secret',
    AWS_EC2_METADATA_DISABLED: 'true',
  };
  const store: Store = { environment, objects: new Map(), requests: [], stop: () => server.close().closeAllConnections() };
  const { objects } = store;
  return store;

  function answer(method: string, key: string, query: URLSearchParams, { headers }: IncomingMessage, body: Buffer): Answer {
    const old = objects.get(key);
    if (method === 'LIST') return [200, query.has('uploads') ? '<ListMultipartUploadsResult/>' : list(query)];
    if (method === 'DELETE' || query.has('delete')) {
      const keys = key ? [key] : [...body.toString().matchAll(/<Key>(.*?)<\/Key>/g)].map(([, key]) => key!);
      for (const key of keys) objects.delete(key);
      return key ? [204] : [200, `<DeleteResult>${keys.map((key) => `<Deleted><Key>${key}</Key></Deleted>`).join('')}</DeleteResult>`];
    }
    if (method !== 'PUT' && !old) return failure(404, 'NoSuchKey');
    if (headers['if-match'] && headers['if-match'] !== old?.tag) return failure(412, 'PreconditionFailed');
    if (method !== 'PUT') return read(old!, headers.range);
    if (headers['if-none-match'] && old) return failure(412, 'PreconditionFailed');
    const labels = Object.fromEntries(Object.entries(headers).filter(([name]) => name.startsWith('x-amz-meta-'))) as Stored['labels'];
    const tag = `"${createHash('md5').update(body).digest('hex')}"`;
    objects.set(key, { body, tag, labels, time: new Date(now()) });
    return [200, '', { ETag: tag }];
  }

  function list(query: URLSearchParams): string {
    const prefix = query.get('prefix') ?? '';
    const after = query.get('continuation-token') ?? query.get('start-after') ?? '';
    const folded = (key: string): string => {
      const slash = query.has('delimiter') ? key.indexOf('/', prefix.length) : -1;
      return slash < 0 ? key : key.slice(0, slash + 1);
    };
    const all = [...new Set([...objects.keys()].filter((key) => key.startsWith(prefix) && key > after).map(folded))].sort();
    const page = all.slice(0, Number(query.get('max-keys') ?? 1000));
    const entries = page.map((key) => {
      const object = objects.get(key);
      if (!object) return '';
      return `<Contents><Key>${key}</Key><Size>${object.body.length}</Size><ETag>${object.tag}</ETag><LastModified>${object.time.toISOString()}</LastModified></Contents>`;
    });
    const folders = page.filter((key) => !objects.has(key)).map((key) => `<CommonPrefixes><Prefix>${key}</Prefix></CommonPrefixes>`);
    const more = page.length < all.length ? `<IsTruncated>true</IsTruncated><NextContinuationToken>${page.at(-1)}</NextContinuationToken>` : '';
    return `<ListBucketResult>${entries.join('')}${folders.join('')}${more}</ListBucketResult>`;
  }
}

function read({ body, tag, time, labels }: Stored, range?: string): Answer {
  const headers = { ETag: tag, 'Last-Modified': time.toUTCString(), ...labels };
  const [, first, last] = /^bytes=(\d*)-(\d*)$/.exec(range ?? '') ?? [];
  if (first === undefined) return [200, body, headers];
  const from = first ? Number(first) : Math.max(0, body.length - Number(last));
  const to = first && last ? Math.min(Number(last), body.length - 1) : body.length - 1;
  if (from > to) return failure(416, 'InvalidRange');
  return [206, body.subarray(from, to + 1), { ...headers, 'Content-Range': `bytes ${from}-${to}/${body.length}` }];
}

function failure(status: number, code: string): Answer {
  return [status, `<Error><Code>${code}</Code><Message>${code}</Message></Error>`];
}
