import { type Backups, type Period, recentSpan, type Span, spanOf } from '../backup/backups';
import { useLoaded } from '../hooks';
import { fetchDetails, hasFewWrites } from './log';
import { contains, lengthOf, timeAt } from './view';

/**
 * Returns a period for each write in a view, if they are few. Until the user has zoomed, it asks only for writes that the
 * node has on its own disk, so that opening the page reads no log segment.
 */
export function useDetails(backups: Backups, view: Span, isZoomed: boolean): Period[] | undefined {
  const periods = backups.changes?.periods ?? [];
  const recent = recentSpan(backups);
  const isRecent = !!recent && periods.map(spanOf).every(({ from, to }) => to < view.from || from >= recent.from);
  const isWanted = periods.length > 0 && (isZoomed || isRecent) && hasFewWrites(periods, view);
  const asked = !isZoomed && recent ? { from: Math.max(view.from, recent.from), to: view.to } : view;
  const { value, error, latest } = useLoaded(
    isWanted ? async ({ signal }) => ({ view, periods: await fetchDetails(periods, asked, signal) }) : undefined,
    [view, Math.min(Date.parse(backups.now), view.to)],
  );
  if (value || error || !isWanted || !latest) return value?.periods;
  // The previous answer stays during a small move, so that the bars don't flicker.
  return contains(latest.view, timeAt(0.5, view)) && lengthOf(view) < 2 * lengthOf(latest.view) ? latest.periods : undefined;
}
