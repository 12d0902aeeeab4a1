/** Reads single writes for the timeline. That may read log segments. */
import { get } from '../api';
import { type Period, type Span, spanOf } from '../backup/backups';
import type { Found, Write } from '../writes';
import type { Moment } from './moment';
import { HOUR, lengthOf, SECOND } from './view';

/** The most writes that `/db/log` returns at once. */
const LIMIT = 1000;

/** Number of writes that are shown on each side of a moment. */
export const NEIGHBOURS = 3;

/** Delay before a request, so that a gesture or a held key sends only its last one. */
const DEBOUNCE_MS = 250;

/** Whether a view is short enough, and probably has few enough writes, to fetch them all. */
export function hasFewWrites(periods: Period[], view: Span): boolean {
  const share = ({ from, to }: Span): number => Math.max(0, Math.min(to + 1, view.to) - Math.max(from, view.from)) / (to + 1 - from);
  return lengthOf(view) <= HOUR && periods.reduce((sum, period) => sum + period.writes * share(spanOf(period)), 0) < LIMIT;
}

/** Returns a period for each write in a view, or `undefined` unless the log has all of them with their row counts. */
export async function fetchDetails(periods: Period[], view: Span, signal?: AbortSignal): Promise<Period[] | undefined> {
  await debounce();
  const { writes, next, known_since: since } = await list(view, LIMIT, signal);
  const isForgotten = !!since && periods.map(spanOf).some(({ from, to }) => to >= view.from && Math.max(from, view.from) < Date.parse(since));
  if (next || isForgotten || writes.some(({ rows_changed: rows, statements }) => rows === undefined && statements)) return undefined;
  return writes.map(({ index, time, rows_changed: changed = 0, rows_deleted: deleted = 0 }) => {
    const [largest, deletion] = [changed, deleted].map((rows) => (rows ? { index, time, rows } : null));
    return { from: time, to: time, writes: 1, changed, deleted, largest: largest!, largest_deletion: deletion! };
  });
}

/** The writes next to a moment, the oldest first. */
export interface Around {
  before: Write[];
  /** Begins with the moment's own write, if it has one. It is missing if the next writes couldn't be found. */
  after?: Write[];
}

export async function fetchAround({ time, write }: Moment, now: number, signal?: AbortSignal): Promise<Around> {
  await debounce();
  const [earlier, later] = await Promise.all([list({ to: time }, NEIGHBOURS, signal), firstSince(time, now, signal)]);
  // Several writes can share a millisecond. The state at a time includes all of them.
  const isBefore = (other: Write): boolean => Date.parse(other.time) === time && (write === undefined || other.index < write);
  const before = [...earlier.writes.toReversed(), ...(later ?? []).filter(isBefore)].slice(-NEIGHBOURS);
  return { before, after: later?.filter((other) => !isBefore(other)).slice(0, NEIGHBOURS) };
}

/** The log lists the newest writes first. So this looks for a period that has some writes, but no more than one answer. */
async function firstSince(from: number, now: number, signal?: AbortSignal): Promise<Write[] | undefined> {
  let found: Write[] | undefined;
  let [enough, tooLong] = [0, Infinity];
  for (let [length, tries] = [SECOND, 0]; tries < 10; tries++) {
    const { writes, next } = await list({ from, to: from + length }, 200, signal);
    if (next) {
      tooLong = length;
    } else {
      [found, enough] = [writes.toReversed(), length];
      if (writes.length > NEIGHBOURS || from + length > now) return found;
    }
    length = Math.ceil(tooLong === Infinity ? length * 8 : enough + (tooLong - enough) / 8);
  }
  return found?.length ? found : undefined;
}

function list({ from, to }: { from?: number; to: number }, limit: number, signal?: AbortSignal): Promise<Found> {
  const query = new URLSearchParams({ until: new Date(Math.ceil(to)).toISOString(), limit: `${limit}` });
  if (from !== undefined) query.set('from', new Date(from).toISOString());
  return get<Found>(`db/log?${query}`, { signal });
}

function debounce(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, DEBOUNCE_MS));
}
