import { RefreshCw, ZoomIn, ZoomOut } from 'lucide-preact';
import type { ComponentChildren, JSX } from 'preact';
import { useEffect, useId, useMemo, useState } from 'preact/hooks';
import type { Backups, Period, Span } from '../backup/backups';
import { clock, day, dayAndClock } from '../format';
import { useEffectEvent } from '../hooks';
import { TimeInput } from '../recovery-point';
import { Card } from '../ui';
import { landmarksOf } from './landmarks';
import { Legend } from './marks';
import type { Moment } from './moment';
import { Surface } from './surface';
import { useDetails } from './use-details';
import { contains, DAY, everything, firstView, HOUR, latest, lengthOf, type Move, moved, placeOf, YEAR } from './view';

const LENGTHS = { Hour: HOUR, Day: DAY, Week: 7 * DAY, Month: 30 * DAY, Year: YEAR };

/** What the user has asked to see. A length, and `all`, keep up with the present. */
type Zoom = Span | number | 'all';

/** The zoom outlasts the page, so that Back from a chosen moment returns to the same view. */
let lastZoom: Zoom | undefined;

const NO_PERIODS: Period[] = [];

interface Props {
  backups: Backups;
  moment?: Moment;
  onChoose: (moment?: Moment) => void;
  onRefresh: () => void;
  /** What the user can do with the chosen moment. */
  children?: ComponentChildren;
}

/** Shows what can be restored and how many rows have changed, and lets the user choose a moment. */
export function Timeline({ backups, moment, onChoose, onRefresh, children }: Props): JSX.Element {
  const [zoom, setZoom] = useState(moment && lastZoom);
  useEffect(() => {
    lastZoom = zoom;
  }, [zoom]);
  const helpId = useId();
  const now = Date.parse(backups.now);
  const all = everything(backups);
  const viewOf = (zoom?: Zoom): Span => (zoom === 'all' ? all : typeof zoom === 'number' ? latest(zoom, now) : (zoom ?? firstView(backups)));
  const view = viewOf(zoom);
  const move = (move: Move): void =>
    setZoom((zoom) => {
      const next = moved(viewOf(zoom), move, all, now);
      return next.from >= latest(lengthOf(next), now).from ? lengthOf(next) : next;
    });
  const zoomBy = (factor: number): void => move({ factor, anchor: placeOf(moment && contains(view, moment.time) ? moment.time : Math.min(now, view.to), view) });
  const reveal = useEffectEvent(() => {
    if (moment && !contains(view, moment.time)) move({ shift: placeOf(moment.time, view) - 0.5 });
  });
  useEffect(() => reveal(), [moment?.time]);

  const counted = backups.changes?.periods ?? NO_PERIODS;
  const details = useDetails(backups, view, zoom !== undefined);
  const landmarks = useMemo(() => landmarksOf(backups, details), [backups, details]);

  const controls = (
    <>
      <span class="segments" role="group" aria-label="Period">
        {[...Object.entries(LENGTHS), ['All', 'all'] as const].map(([name, length]) => (
          <button key={name} type="button" aria-pressed={lengthOf(viewOf(length)) === lengthOf(view)} onClick={() => setZoom(length)}>
            {name}
          </button>
        ))}
      </span>
      <span class="segments">
        <button type="button" aria-label="Zoom out" title="Zoom out" onClick={() => zoomBy(3)}>
          <ZoomOut />
        </button>
        <button type="button" aria-label="Zoom in" title="Zoom in" onClick={() => zoomBy(1 / 3)}>
          <ZoomIn />
        </button>
        <button type="button" aria-label="Refresh" title="Refresh" onClick={onRefresh}>
          <RefreshCw />
        </button>
      </span>
      {backups.changes && (
        <label class="go-to">
          <span class="unseen">Go to a time</span>
          <TimeInput time={moment && new Date(moment.time).toISOString()} onPick={(time) => onChoose(time ? { time: Date.parse(time) } : undefined)} />
        </label>
      )}
    </>
  );
  return (
    <Card title="Timeline" lead={describe({ from: view.from, to: Math.min(view.to, now) })} controls={controls}>
      <Surface
        backups={backups}
        periods={details ?? counted}
        landmarks={landmarks}
        view={view}
        moment={moment}
        helpId={helpId}
        onMove={move}
        onZoom={zoomBy}
        onChoose={onChoose}
      />
      <Legend backups={backups} isExact={!!details} />
      <p id={helpId} class="hint" hidden={!!moment}>
        <b>Choose a recovery point</b>
        {backups.changes && ' to see the database as it was, or to bring rows back'}. Drag to move, and scroll or pinch to zoom.{' '}
        <span class="keys">
          With the keyboard, the left and right arrows choose, plus and minus zoom, and Page Up and Page Down jump between the marks.
        </span>
      </p>
      {children}
    </Card>
  );
}

function describe(view: Span): string {
  const { from, to } = view;
  const precision = lengthOf(view) < 10_000 ? 'millisecond' : lengthOf(view) < HOUR ? 'second' : 'minute';
  return `${dayAndClock(from, precision)} to ${(day(from) === day(to) ? clock : dayAndClock)(to, precision)}`;
}
