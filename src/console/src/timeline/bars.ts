/** Turns the counted periods into the bars of the chart. */
import { type Period, type Span, spanOf } from '../backup/backups.ts';
import { DAY, HOUR, lengthOf, MINUTE, SECOND } from './view.ts';

export interface Bar extends Span {
  /** Rows that were inserted or updated. */
  written: number;
  deleted: number;
  /** Whether the bar has a share of a longer period, in which the times of the writes are unknown. */
  isAverage: boolean;
}

const STEPS = [
  ...[10, 100].flatMap((unit) => [1, 2, 5].map((count) => count * unit)),
  ...[SECOND, MINUTE].flatMap((unit) => [1, 2, 5, 10, 15, 30].map((count) => count * unit)),
  ...[1, 2, 3, 6, 12].map((count) => count * HOUR),
  ...[1, 2, 4, 7, 14, 30, 90, 365].map((count) => count * DAY),
];

/**
 * Returns about `countMax` bars or fewer, of a round length. The largest writes of a period count at their exact times,
 * and the rest is spread evenly over the period.
 */
export function barsOf(periods: Period[], view: Span, countMax: number): Bar[] {
  const step = STEPS.find((step) => lengthOf(view) / step <= countMax) ?? STEPS.at(-1)!;
  const zone = new Date(view.to).getTimezoneOffset() * MINUTE;
  const start = Math.floor((view.from - zone) / step) * step + zone;
  const bars = Array.from({ length: Math.ceil((view.to - start) / step) }, (_, at): Bar => {
    return { from: start + at * step, to: start + (at + 1) * step, written: 0, deleted: 0, isAverage: false };
  });
  const indexOf = (time: number): number => Math.floor((time - start) / step);
  const add = (kind: 'written' | 'deleted', rows: number, { from, to }: Span): void => {
    if (rows <= 0) return;
    const isSpread = indexOf(from) !== indexOf(to);
    for (const bar of bars.slice(Math.max(0, indexOf(from)), Math.max(0, indexOf(to) + 1))) {
      bar[kind] += isSpread ? (rows * (Math.min(to, bar.to) - Math.max(from, bar.from))) / (to - from) : rows;
      bar.isAverage ||= isSpread;
    }
  };
  for (const period of periods) {
    const { changed, deleted, largest, largest_deletion: deletion } = period;
    const largestDeleted = deletion?.rows ?? 0;
    const largestWritten = Math.min((largest?.rows ?? 0) - (largest?.index === deletion?.index ? largestDeleted : 0), changed - deleted);
    if (largest) add('written', largestWritten, spanOf({ from: largest.time, to: largest.time }));
    if (deletion) add('deleted', largestDeleted, spanOf({ from: deletion.time, to: deletion.time }));
    add('written', changed - deleted - largestWritten, spanOf(period));
    add('deleted', deleted - largestDeleted, spanOf(period));
  }
  return bars;
}
