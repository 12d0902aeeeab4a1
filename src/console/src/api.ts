/** Requests to the node that serves this page. */

/** Integers that a JavaScript number can't hold are a bigint. */
export type Value = null | boolean | number | bigint | string;

/** What the node answers to a statement. */
export interface Result {
  columns?: string[];
  types?: string[];
  values?: Value[][];
  last_insert_id?: number;
  rows_affected?: number;
  time?: number;
  error?: string;
  /** Whether dates or booleans may differ from what is stored, because an older node has answered. */
  isConverted?: boolean;
}

/** A node of the cluster, as `/nodes` shows it. */
export interface Node {
  id: string;
  addr: string;
  api_addr?: string;
  version: string;
  voter: boolean;
  reachable: boolean;
  leader: boolean;
  error?: string;
}

/** The parts of `/status` that the console knows. */
export interface Status {
  auto_backups?: {
    history?: { last_error: string; proved_up_to: string; restorable_from: string; restorable_to: string };
    last_error: string;
    last_upload_age: string;
    last_verified_age: string;
    upload_destination: string;
    upload_interval: string;
  };
  node: { uptime: string };
  store: {
    /** Whether all nodes have the same data. Nodes with an older version don't say. */
    attestation?: { different: string[]; equal_at: string; equal_index: number; inspected_at: string };
    /** How the node's flags differ from those of the cluster. Nodes with an older version don't say. */
    differences?: string[];
    followers: Record<string, { entries_behind: number; last_contact: string }>;
    raft: { state: string; term: number };
    sqlite3: { db_size: number };
  };
}

/** What the user may not do: names of endpoints, each with the permissions that it also needs. */
export type Lacks = Record<string, string[]>;

/** The longest answer that is read. The browser would need many times as much memory to show it. */
const LONGEST = 64 << 20;

/** Hears how far a node is with restoring the past. */
export type Tell = (progress: string) => void;

/** How long to wait until a node is asked again whether it has restored the past, in milliseconds. */
const AGAIN = 1000;

/**
 * Sends a request. The path is relative to the API, which may be behind a proxy that adds a path of its own.
 *
 * With `tell`, the request is sent again as long as the node is restoring the past. It has done nothing else then.
 */
export async function send(path: string, options?: RequestInit, tell?: Tell): Promise<Response> {
  // A type that no form has shows the node that this isn't another site, also behind a proxy.
  const headers = { 'Content-Type': 'application/octet-stream', ...options?.headers };
  const response = await fetch(`../${path}`, { ...options, headers }).catch((error: Error) => {
    throw error.name === 'AbortError' ? error : new Error("This node doesn't answer.");
  });
  if (response.status === 401) throw new Error('Your user lacks the permission for this.');
  if (tell && response.status === 503 && response.headers.has('Retry-After')) {
    // What follows is advice for programs.
    tell((await response.text()).trim().replace(/;.*/s, '').replace(/^./, (first) => first.toUpperCase()));
    await new Promise((resolve) => setTimeout(resolve, AGAIN));
    return send(path, options, tell);
  }
  if (!response.ok) throw new Error((await response.text()).trim() || `${response.status} ${response.statusText}`);
  return response;
}

/** Requests a JSON document. */
export async function get<T>(path: string, options?: RequestInit, tell?: Tell): Promise<T> {
  return parse(await read(await send(path, options, tell))) as T;
}

/** Types of columns whose values older nodes convert. */
const CONVERTED = /^(boolean|date|datetime|timestamp)$/;

/** Runs SQL statements, and returns a result for each. `options` is a query string. */
export function run(statements: string[], options = '', signal?: AbortSignal): Promise<Result[]> {
  // Some users may only read.
  const isRead = statements.every((statement) => /^(SELECT|VALUES|EXPLAIN)\b/i.test(statement));
  return ask(isRead ? 'db/query' : 'db/request', statements, options, signal);
}

/** Runs reads on the database as it was at a moment, such as a time. */
export async function runAt(at: string, statements: string[], tell: Tell, signal?: AbortSignal): Promise<Result[]> {
  const options = new URLSearchParams({ at });
  // With a short timeout, the node says every moment how far it is. If that fails, the reads themselves say why.
  await send(`db/query?${options}&q=SELECT+1&timeout=1s`, { signal }, tell).catch(() => undefined);
  return ask('db/query', statements, options.toString(), signal, tell);
}

async function ask(
  path: string,
  statements: string[],
  options: string,
  signal?: AbortSignal,
  tell?: Tell,
): Promise<Result[]> {
  const body = JSON.stringify(statements);
  const headers = { 'Content-Type': 'application/json' };
  const response = await send(`${path}?timings&stored&${options}`, { method: 'POST', headers, body, signal }, tell);
  const { results, error, stored } = parse(await read(response)) as Answer;
  if (error) throw new Error(error);
  const isConverted = ({ types = [] }: Result) => !stored && types.some((type) => CONVERTED.test(type));
  return results.map((result) => ({ ...result, isConverted: isConverted(result) }));
}

interface Answer {
  results: Result[];
  error?: string;
  /** Whether the values are as they are stored. Older nodes ignore this wish. */
  stored?: true;
}

/** Runs reads. If there is no leader, this node answers (`isOwn`), and its data may be old. */
export async function look(statements: string[]): Promise<{ results: Result[]; isOwn: boolean }> {
  try {
    return { results: await ask('db/query', statements, 'timeout=5s'), isOwn: false };
  } catch (error) {
    const results = await ask('db/query', statements, 'level=none').catch(() => Promise.reject(error));
    return { results, isOwn: true };
  }
}

/** Returns the rows of a result. */
export function rows(result?: Result): Value[][] {
  if (result?.error) throw new Error(result.error);
  return result?.values ?? [];
}

/** Quotes the name of a table or a column for SQL. */
export function quote(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Writes a text for SQL. */
export function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}

async function read(response: Response): Promise<string> {
  const [pieces, reader] = [[] as string[], response.body!.pipeThrough(new TextDecoderStream()).getReader()];
  for (let length = 0; ; ) {
    const { value, done } = await reader.read();
    if (done) return pieces.join('');
    pieces.push(value);
    length += value.length;
    if (length > LONGEST) {
      await reader.cancel();
      throw new Error(`The result has more than ${LONGEST >> 20} MB. Add a LIMIT.`);
    }
  }
}

/** Parses JSON without rounding large integers. An infinite number becomes a text, because JSON can't hold it. */
function parse(text: string): unknown {
  const exact = (_: string, value: unknown, { source }: { source?: string }) => {
    if (typeof value !== 'number' || Number.isSafeInteger(value)) return value;
    if (!Number.isFinite(value)) return source;
    return /^-?\d+$/.test(source ?? '') ? BigInt(source!) : value;
  };
  return JSON.parse(text, exact as Parameters<typeof JSON.parse>[1]);
}
