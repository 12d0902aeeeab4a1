/** Requests to the node that serves this page. */
import { capitalize } from './format';

/** A value in the database. Integers that a JavaScript number can't represent exactly become a bigint. */
export type Value = null | boolean | number | bigint | string;

/** SQL, alone or with its parameters. */
export type Statement = string | [sql: string, ...parameters: string[]];

/** The result of a statement. */
export interface Result {
  columns?: string[];
  types?: string[];
  values?: Value[][];
  last_insert_id?: number;
  rows_affected?: number;
  time?: number;
  error?: string;
  /** The index of the log entry for the request that contained this statement. */
  index?: number;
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
    age_of_unsaved_writes: string;
    history?: { complete_at: string; last_error: string; proved_up_to: string };
    last_error: string;
    last_upload_age: string;
    /** Whether a recovery would take this cluster. Only the leader knows. */
    standing?: string;
    /** How much of the database a running full backup has read. Only the leader knows. */
    upload?: { bytes: number; total_bytes: number };
    upload_destination: string;
    upload_interval: string;
  };
  /** `version` is the version of rqlite's API. */
  build: { release: string; version: string };
  node: { start_time: string; uptime: string };
  store: {
    /** The result of checking that all nodes have the same data. */
    attestation: { different: string[]; equal_at: string; equal_index: number; inspected_at: string };
    /** How the node's flags differ from the cluster's flags. */
    differences: string[];
    dir: string;
    dir_size: number;
    followers: Record<string, { entries_behind: number; last_contact: string }>;
    leader: { node_id: string };
    node_id: string;
    raft: { applied_index: number; commit_index: number; last_log_index: number; state: string; term: number; voter: boolean };
    sqlite3: { db_size: number; version: string; wal_size: number };
  };
}

/** What a standby says about itself. */
export interface Standby {
  store: string;
  /** The standby has every write from before this time. */
  current_at: string;
  lag_seconds: number | null;
  delay: string;
  production: 'writing' | 'idle' | 'stopped' | 'silent' | 'unknown';
  download: string;
  last_error: string;
}

/** Maximum size of a response. The browser needs many times as much memory to show it. */
const RESPONSE_BYTES_MAX = 64 << 20;

/** Receives the node's progress in restoring a recovery point. */
export type OnProgress = (progress: string) => void;

/** Delay between two requests for a recovery point that is being restored. */
const RETRY_DELAY_MS = 1000;

/**
 * Sends a request. The path is relative to the API, which may be behind a proxy that adds a path prefix.
 *
 * With `onProgress`, the request is retried while the node restores a recovery point. Retrying is safe, because the
 * request has no other effect until the recovery point is ready.
 */
export async function send(path: string, options?: RequestInit, onProgress?: OnProgress): Promise<Response> {
  // An HTML form can't send this content type, so the node's CSRF check accepts the request, even behind a proxy.
  const headers = { 'Content-Type': 'application/octet-stream', ...options?.headers };
  const response = await fetch(`../${path}`, { ...options, headers }).catch((error: Error) => {
    if (error.name === 'AbortError') throw error;
    throw new Error(error.name === 'TimeoutError' ? "This node doesn't answer." : 'This node is unreachable.');
  });
  if (response.status === 401) throw new Error('Your user lacks the permission for this.');
  if (onProgress && response.status === 503 && response.headers.has('Retry-After')) {
    // The part after the semicolon is advice for API clients, and is of no use in the console.
    onProgress(capitalize((await response.text()).trim().replace(/;.*/s, '')));
    await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
    return send(path, options, onProgress);
  }
  if (response.ok) return response;
  const text = (await response.text()).trim() || `${response.status} ${response.statusText}`;
  throw new Error(/^(unexpected )?EOF$|^i\/o timeout$/.test(text) ? `The connection to the leader was lost (${text}).` : text);
}

/** Requests a JSON document. */
export async function get<T>(path: string, options?: RequestInit, onProgress?: OnProgress): Promise<T> {
  return parse(await read(await send(path, options, onProgress))) as T;
}

/** Requests a document that the page shows as current. Without a time limit, a node that hangs would look unchanged. */
export function getCurrent<T>(path: string, seconds = 8): Promise<T> {
  return get<T>(path, { signal: AbortSignal.timeout(seconds * 1000) });
}

/** Runs SQL statements, and returns a result for each. `options` is a query string. */
export function run(statements: string[], options = '', signal?: AbortSignal): Promise<Result[]> {
  // Pure reads go to `/db/query`, because some users only have the permission to read.
  const isRead = statements.every((statement) => /^(SELECT|VALUES|EXPLAIN)\b/i.test(statement));
  return isRead ? post('db/query', statements, options, signal) : post('db/request', statements, `raft_index&${options}`, signal);
}

/** Runs time-travel queries at the recovery point `at`. */
export async function runAt(at: string, statements: string[], onProgress: OnProgress, signal?: AbortSignal): Promise<Result[]> {
  const options = new URLSearchParams({ at });
  // Wait for the recovery point with a trivial query, whose short timeout makes the node report its progress every
  // second. An error is ignored here, because the real queries report it too.
  await send(`db/query?${options}&q=SELECT+1&timeout=1s`, { signal }, onProgress).catch(() => undefined);
  return post('db/query', statements, options.toString(), signal, onProgress);
}

async function post(
  path: string,
  statements: Statement[],
  options: string,
  signal?: AbortSignal,
  onProgress?: OnProgress,
): Promise<Result[]> {
  const body = JSON.stringify(statements);
  const headers = { 'Content-Type': 'application/json' };
  const response = await send(`${path}?timings&stored&${options}`, { method: 'POST', headers, body, signal }, onProgress);
  const { results, error, raft_index: index } = parse(await read(response)) as Results;
  if (error) throw new Error(error);
  return results.map((result) => ({ ...result, index }));
}

interface Results {
  results: Result[];
  error?: string;
  raft_index?: number;
}

/** Which database a read uses, and how the caller cancels the read and receives its progress. */
export interface Source {
  /** The recovery point to read. Without it, the current database is read. */
  at?: string;
  /** Whether `scan` reads this node's local data, because `query` has found no leader. */
  isLocal?: boolean;
  signal?: AbortSignal;
  onProgress?: OnProgress;
}

/** Runs quick reads. Without a leader, this node answers (`isLocal`), and its data may be stale. */
export async function query(statements: string[], source: Source = {}): Promise<{ results: Result[]; isLocal: boolean }> {
  const { at, signal, onProgress = () => {} } = source;
  if (at !== undefined) return { results: await runAt(at, statements, onProgress, signal), isLocal: false };
  try {
    return { results: await post('db/query', statements, 'timeout=5s', signal), isLocal: false };
  } catch (error) {
    const results = await post('db/query', statements, 'level=none', signal).catch(() => Promise.reject(error));
    return { results, isLocal: true };
  }
}

/** The timeout for reads that the console sends by itself, such as row counts. A query on a view may never end. */
const SCAN_TIMEOUT = '2m';

/** Runs a read that may scan a whole table, and returns its rows. */
export async function scan(statement: Statement, { at, isLocal, signal, onProgress = () => {} }: Source): Promise<Value[][]> {
  const options = new URLSearchParams({ timeout: SCAN_TIMEOUT, db_timeout: SCAN_TIMEOUT });
  if (at !== undefined) options.set('at', at);
  if (isLocal) options.set('level', 'none');
  const [result] = await post('db/query', [statement], options.toString(), signal, at === undefined ? undefined : onProgress);
  return rows(result);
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

/** Returns an SQL string literal. */
export function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}

async function read(response: Response): Promise<string> {
  const [chunks, reader] = [[] as string[], response.body!.pipeThrough(new TextDecoderStream()).getReader()];
  for (let length = 0; ; ) {
    const { value, done } = await reader.read();
    if (done) return chunks.join('');
    chunks.push(value);
    length += value.length;
    if (length > RESPONSE_BYTES_MAX) {
      await reader.cancel();
      throw new Error(`The result has more than ${RESPONSE_BYTES_MAX >> 20} MB. Add a LIMIT.`);
    }
  }
}

/**
 * Parses JSON without rounding large integers. An infinite number becomes a string, because JSON can't represent
 * infinity.
 */
function parse(text: string): unknown {
  const exact = (_: string, value: unknown, { source }: { source?: string }) => {
    if (typeof value !== 'number' || Number.isSafeInteger(value)) return value;
    if (!Number.isFinite(value)) return source;
    return /^-?\d+$/.test(source ?? '') ? BigInt(source!) : value;
  };
  return JSON.parse(text, exact as Parameters<typeof JSON.parse>[1]);
}
