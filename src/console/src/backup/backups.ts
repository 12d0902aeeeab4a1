/** The answer of `/backups`, and what follows from it. Its times are in RFC 3339. */

export interface State {
  /** The value of the parameter `at`. */
  at: string;
  time: string;
}

export interface Store {
  location: string;
  has_archive: boolean;
  unsaved_seconds: number;
  checked_at: string | null;
  check_error: string;
  /** Why the store can't be read. The lists are then empty, which means that they are unknown. */
  error: string;
  /** The periods in which every moment can be restored, the oldest first. */
  ranges: { from: State; to: State }[];
  gaps: { from: string; to: string }[];
  /** Older single states, without the log between them. */
  kept: State[];
  /** The whole stored states within the ranges. Only these and the `kept` ones can get a name. */
  base_backups: State[];
  points: (State & { name: string })[] | null;
  /** The newest ones, the newest first. */
  full_backups: { name: string; time: string | null; bytes: number }[];
  full_backup_count: number;
}

export interface LargeWrite {
  index: number;
  time: string;
  rows: number;
}

/** The sum of the writes from `from` to `to`. Older periods are longer. */
export interface Period {
  from: string;
  to: string;
  writes: number;
  /** Includes `deleted`. */
  changed: number;
  deleted: number;
  largest: LargeWrite | null;
  largest_deletion: LargeWrite | null;
}

export interface Backups {
  /** The node's clock. The browser's may differ. */
  now: string;
  /** How far back this node can go with its own disk. */
  recent_from: string | null;
  store: Store | null;
  events: { kind: 'load' | 'recovery'; time: string }[];
  /** Nothing was counted before `from`. */
  changes: { from: string | null; periods: Period[] } | null;
}

/** A period in milliseconds since 1970. */
export interface Span {
  from: number;
  to: number;
}

export function spanOf({ from, to }: { from: string; to: string }): Span {
  return { from: Date.parse(from), to: Date.parse(to) };
}

/** Returns the periods that the log archive can restore. */
export function archivedSpans({ store }: Backups): Span[] {
  return store?.ranges.map(({ from, to }) => spanOf({ from: from.time, to: to.time })) ?? [];
}

/** Returns the period that this node can restore from its own disk. */
export function recentSpan({ now, recent_from: from }: Backups): Span | undefined {
  return from ? spanOf({ from, to: now }) : undefined;
}

/** Returns the periods between two ranges. Their first states may be left, because the node reads no segment to its end. */
export function interruptions(backups: Backups): Span[] {
  const spans = archivedSpans(backups);
  return spans.slice(1).map(({ from }, at) => ({ from: spans[at]!.to, to: from }));
}

/** Whether the state at a time can be read. It is unknown between two ranges, and if the store is unreadable. */
export function isRestorable(backups: Backups, time: number): boolean | undefined {
  const has = (span?: Span): boolean => !!span && span.from <= time && time <= span.to;
  if ([...archivedSpans(backups), recentSpan(backups)].some(has)) return true;
  return backups.store?.error || interruptions(backups).some(has) ? undefined : false;
}
