/** The moments on the timeline that are worth choosing. */
import type { Backups, Period } from '../backup/backups.ts';
import { plural } from '../format.ts';
import type { Moment } from './moment';

export interface Landmark extends Moment {
  kind: 'point' | 'kept' | 'load' | 'recovery' | 'deletion' | 'change';
  label: string;
  /** The rows of a large write. */
  rows?: number;
}

/** A write stands out if it has at least this many rows, and this many times the rows of a usual write. */
const OUTLIER_FACTOR = 10;

/** Returns the landmarks, the oldest first. `details` are single writes, which the counted periods may not name. */
export function landmarksOf({ store, events, changes }: Backups, details: Period[] = []): Landmark[] {
  const periods = changes?.periods ?? [];
  const all: Landmark[] = [
    ...(store?.points ?? []).map(({ name, time }): Landmark => ({ kind: 'point', label: name, at: name, time: Date.parse(time) })),
    ...(store?.kept ?? []).map(({ at, time }): Landmark => ({ kind: 'kept', label: 'Kept state', at, time: Date.parse(time) })),
    ...events.map(({ kind, time }): Landmark => ({ kind, label: kind === 'load' ? 'Load' : 'Recovery', time: Date.parse(time) })),
    ...largeWrites([...periods, ...details], OUTLIER_FACTOR * usualRows(periods)),
  ];
  return all.sort((one, other) => one.time - other.time);
}

/** Returns the median of the rows per write, without the largest write of each period. It is at least 1. */
function usualRows(periods: Period[]): number {
  const means = periods.filter(({ writes }) => writes > 2).map(({ writes, changed, largest }) => (changed - (largest?.rows ?? 0)) / (writes - 1));
  return Math.max(1, means.sort((one, other) => one - other)[Math.floor((means.length - 1) / 2)] ?? 1);
}

function largeWrites(periods: Period[], rowsMin: number): Landmark[] {
  const found = new Map<string, Landmark>();
  for (const { largest, largest_deletion: deletion } of periods) {
    // The deletion comes last, so that it replaces the other description of the same write.
    for (const [kind, write, verb] of [['change', largest, 'changed'], ['deletion', deletion, 'deleted']] as const) {
      if (!write || write.rows < rowsMin) continue;
      const { index, rows } = write;
      const time = Date.parse(write.time);
      found.set(`${index} ${time}`, { kind, label: `${plural(rows, 'row')} ${verb}`, time, write: index, rows });
    }
  }
  return [...found.values()];
}
