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

/** A write stands out if it has at least `ROWS_MIN` rows, and exceeds what is usual by the factor for its kind. */
const ROWS_MIN = 10;
const OUTLIER_FACTORS = { change: 10, deletion: 4 };

/** With fewer periods than this, nothing is usual yet. */
const PERIODS_MIN = 5;

/** Returns the landmarks, the oldest first. `details` are single writes, which the counted periods may not name. */
export function landmarksOf({ store, events, changes }: Backups, details: Period[] = []): Landmark[] {
  const periods = changes?.periods ?? [];
  const all: Landmark[] = [
    ...(store?.points ?? []).map(({ name, time }): Landmark => ({ kind: 'point', label: name, at: name, time: Date.parse(time) })),
    ...(store?.kept ?? []).map(({ at, time }): Landmark => ({ kind: 'kept', label: 'Kept state', at, time: Date.parse(time) })),
    ...events.map(({ kind, time }): Landmark => ({ kind, label: kind === 'load' ? 'Load' : 'Recovery', time: Date.parse(time) })),
    ...largeWrites(periods, details),
  ];
  return all.sort((one, other) => one.time - other.time);
}

function largeWrites(periods: Period[], details: Period[]): Landmark[] {
  const found = new Map<string, Landmark>();
  // Deletions come last, so that they replace the other description of the same write.
  for (const [kind, key, verb] of [['change', 'largest', 'changed'], ['deletion', 'largest_deletion', 'deleted']] as const) {
    const rowsMin = Math.max(ROWS_MIN, OUTLIER_FACTORS[kind] * usual(periods.map((period) => period[key]?.rows ?? 0)));
    for (const { index, rows, time: text } of [...periods, ...details].flatMap((period) => period[key] ?? [])) {
      const time = Date.parse(text);
      if (rows >= rowsMin) found.set(`${index} ${time}`, { kind, label: `${plural(rows, 'row')} ${verb}`, time, write: index, rows });
    }
  }
  return [...found.values()];
}

/** Returns the median of the largest write of each period. */
function usual(rows: number[]): number {
  return rows.length < PERIODS_MIN ? 0 : rows.toSorted((one, other) => one - other)[Math.floor(rows.length / 2)]!;
}
