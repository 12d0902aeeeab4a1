import { get, type Value } from './api';
import { bytes, local } from './format';

/** A write, as `/db/log` describes it. */
export interface Write {
  index: number;
  time: string;
  kind: 'execute' | 'request' | 'transaction' | 'load' | 'boot' | 'vacuum' | 'undo';
  /** For an undo, what it has reverted, as a parameter of `/db/restore`. */
  undone?: string;
  /** The number of queued requests that were batched into this write, if there are several. */
  requests?: number;
  user?: string;
  address?: string;
  /** The tables that the write changes, as far as its SQL names them. */
  tables?: string[];
  /** May be unknown for writes from before the node's start. */
  rows_changed?: number;
  rows_deleted?: number;
  failed?: true;
  /** Size of the file that was loaded. */
  bytes?: number;
  /** The recovery point right before the write, if the node still has it. */
  before?: string;
  statements?: { sql: string; parameters?: Value[] | Record<string, Value>; request?: number }[];
  /** Whether the write is longer than `statements` shows. */
  truncated?: true;
}

/** Which writes to list. An empty string matches any write. */
export interface Filter {
  text: string;
  table: string;
  from?: string;
  until?: string;
  /**
   * Lists only writes that changed or deleted (see `counted`) more rows than this. Writes with an unknown row count
   * match too.
   */
  rows: string;
  counted: 'changed' | 'deleted';
}

/** What was found so far. */
export interface Found {
  writes: Write[];
  /** The cursor for older writes, if there may be more. */
  next?: string;
  known_since?: string;
}

/**
 * Returns the query string of `/db/restore` that undoes a write, or only one `request` of the write. Returns
 * `undefined` if the write can't be undone.
 */
export function target({ index, kind, before, requests }: Write, request?: number): string | undefined {
  if (!before || kind === 'vacuum') return undefined;
  const timeline = before.slice(0, before.lastIndexOf('/'));
  return new URLSearchParams({ write: `${timeline}:${index}${requests ? `.${request ?? 'all'}` : ''}` }).toString();
}

/**
 * Returns the query string that undoes the listed writes, and all writes between them. If the filter has a `table`, the
 * undo is limited to that table.
 */
export function rangeTarget(writes: Write[], { table }: Filter): string | undefined {
  const timeline = ({ before = '' }: Write) => before.slice(0, before.lastIndexOf('/'));
  const [newest, oldest] = [writes[0], writes.at(-1)];
  if (!newest || !oldest?.before || newest === oldest || timeline(newest) !== timeline(oldest)) return undefined;
  return new URLSearchParams({ write: `${timeline(oldest)}:${oldest.index}..${newest.index}`, ...(table && { table }) }).toString();
}

/** Describes, for display, the writes that the parameters of an undo select. */
export function describeWrites(query: URLSearchParams): string {
  const [first, last] = (query.get('write') ?? '').replace(/.*:/, '').split('..');
  const tables = query.getAll('table').join(', ');
  return (last ? `All writes from ${first} to ${last}` : `Write ${first}`) + (tables && ` in ${tables}`);
}

/** Describes a write in one line: its SQL without the parameters, or what it has done. */
export function summary({ kind, statements, undone, tables, bytes: size }: Write): string {
  if (kind === 'load') return `${statements?.length ? 'SQL text was imported' : 'A file was loaded'}${size ? `, with ${bytes(size)}` : ''}.`;
  if (kind === 'undo') {
    const query = new URLSearchParams(undone);
    if (query.has('write')) return `${describeWrites(query)} ${query.get('write')?.includes('..') ? 'were' : 'was'} undone.`;
    return `${tables ? 'Tables were' : 'The whole database was'} rolled back to ${local(query.get('at') ?? '')}.`;
  }
  if (kind === 'boot') return 'A file has replaced the whole database.';
  if (kind === 'vacuum') return 'VACUUM compacted the database. No row changed.';
  return (statements ?? []).map(({ sql }) => sql).join('; ');
}

/** Returns one of the queued requests that were batched into a write. */
export function part(write: Write, request: number): Write {
  const statements = write.statements?.filter((statement) => statement.request === request);
  return { ...write, statements, truncated: request === write.statements?.at(-1)?.request ? write.truncated : undefined };
}

/** Returns the numbers of the queued requests whose statements are included in a write's description. */
export function requests({ statements = [] }: Write): number[] {
  return [...new Set(statements.flatMap(({ request }) => request ?? []))];
}

/** Returns the write, or the request in one, that the query string `chosen` undoes. */
export function chosenWrite(writes: Write[], chosen: string): Write | undefined {
  for (const write of writes) {
    const request = requests(write).find((request) => target(write, request) === chosen);
    if (request) return part(write, request);
    if (target(write) === chosen) return write;
  }
  return undefined;
}

/** Number of writes after which a search pauses. */
const PAGE_SIZE = 50;

/** Searches for writes that are older than those in `found`. Calls `onFound` after each page. */
export async function find(filter: Filter, found: Found, signal: AbortSignal, onFound: (found: Found) => void): Promise<void> {
  const query = new URLSearchParams();
  for (const name of ['text', 'table', 'from', 'until'] as const) if (filter[name]) query.set(name, filter[name]);
  if (filter.rows) query.set(filter.counted, filter.rows);
  const enough = found.writes.length + PAGE_SIZE;
  do {
    if (found.next) query.set('next', found.next);
    const answer = await get<Found>(`db/log?${query}`, { signal });
    found = { ...answer, writes: [...found.writes, ...answer.writes] };
    onFound(found);
  } while (found.next && found.writes.length < enough);
}
