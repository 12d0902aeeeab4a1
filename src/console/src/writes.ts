import { get, type Value } from './api';

/** A write, as `/db/log` describes it. */
export interface Write {
  index: number;
  time: string;
  kind: 'execute' | 'request' | 'transaction' | 'load' | 'boot' | 'vacuum';
  user?: string;
  address?: string;
  /** The tables that it changes, as far as its SQL names them. */
  tables?: string[];
  /** It may be unknown for writes before the start of the node. */
  rows_changed?: number;
  failed?: true;
  /** Size of the file that was loaded. */
  bytes?: number;
  /** The moment right before it, if there is a history. */
  before?: string;
  statements?: { sql: string; parameters?: Value[] | Record<string, Value> }[];
  /** Whether it is longer than what is shown. */
  truncated?: true;
}

/** Which writes somebody looks for. Empty texts stand for any. */
export interface Wish {
  text: string;
  table: string;
  from?: string;
  until?: string;
  /** Only writes that have changed, or deleted, more rows. Those of which the node doesn't know it are found too. */
  rows: string;
  counted: 'changed' | 'deleted';
}

/** What was found so far. */
export interface Found {
  writes: Write[];
  /** Where older ones begin, if there may be more. */
  next?: string;
  known_since?: string;
}

/** Returns what `/db/restore` needs to take a write back, as a query string, if there is a history of it. */
export function target({ index, kind, before }: Write): string | undefined {
  if (!before || kind === 'vacuum') return undefined;
  const line = before.slice(0, before.lastIndexOf('/'));
  return new URLSearchParams({ write: `${line}/${index}` }).toString();
}

/** Number of writes after which a search pauses. */
const ENOUGH = 50;

/** Looks for writes from the newest to the oldest, behind those of `found`. Calls `onFound` whenever there are more. */
export async function find(wish: Wish, found: Found, signal: AbortSignal, onFound: (found: Found) => void): Promise<void> {
  const query = new URLSearchParams();
  for (const name of ['text', 'table', 'from', 'until'] as const) if (wish[name]) query.set(name, wish[name]);
  if (wish.rows) query.set(wish.counted, wish.rows);
  const enough = found.writes.length + ENOUGH;
  do {
    if (found.next) query.set('next', found.next);
    const answer = await get<Found>(`db/log?${query}`, { signal });
    found = { ...answer, writes: [...found.writes, ...answer.writes] };
    onFound(found);
  } while (found.next && found.writes.length < enough);
}
