import type { JSX } from 'preact';
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { type Backups, isRestorable, type Period, type Span } from '../backup/backups';
import { dayAndClock, lengthOfTime } from '../format';
import { useEffectEvent } from '../hooks';
import { type Bar, barsOf } from './bars';
import { listen } from './gestures';
import type { Landmark } from './landmarks';
import { Band, Flags, leftOf, Stretch } from './marks';
import { isSame, type Moment } from './moment';
import { Plot } from './plot';
import { contains, lengthOf, MINUTE, type Move, oldest, placeOf, SECOND, timeAt } from './view';

/** The least width of a bar with its gap, in pixels. */
const BAR_WIDTH = 6;

/** How many pixels a click and a finger may miss a landmark. */
const [CLICK_REACH, TOUCH_REACH] = [8, 16];

/** Number of presses of an arrow key that cross the view. */
const KEY_STEPS = 50;

interface Props {
  backups: Backups;
  periods: Period[];
  landmarks: Landmark[];
  view: Span;
  moment?: Moment;
  /** The id of the text that explains the keys. */
  helpId: string;
  onMove: (move: Move) => void;
  onZoom: (factor: number) => void;
  onChoose: (moment?: Moment) => void;
}

/** The drawing of the timeline. For the keyboard and screen readers, it is a slider that chooses a moment. */
export function Surface({ backups, periods, landmarks, view, moment, helpId, onMove, onZoom, onChoose }: Props): JSX.Element {
  const boxRef = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  const [hover, setHover] = useState<number>();
  const now = Date.parse(backups.now);
  const { from, to } = view;
  const bars = useMemo(() => barsOf(periods, { from, to }, width / BAR_WIDTH), [periods, from, to, width]);
  const rounded = (time: number): Moment => {
    const unit = lengthOf(view) > 2 * MINUTE ? SECOND : 1;
    return { time: Math.min(Math.round(time / unit) * unit, now) };
  };
  const momentAt = (place: number, reach: number): Moment | Landmark => {
    const distance = ({ time }: Landmark): number => Math.abs(placeOf(time, view) - place) * width;
    const weight = ({ kind, rows = 0 }: Landmark): number => (kind === 'deletion' ? rows : 0);
    const near = landmarks.filter((landmark) => distance(landmark) <= reach);
    return near.sort((one, other) => weight(other) - weight(one) || distance(one) - distance(other))[0] ?? rounded(timeAt(place, view));
  };

  const move = useEffectEvent(onMove);
  const tap = useEffectEvent((place: number, isTouch: boolean) => onChoose(momentAt(place, isTouch ? TOUCH_REACH : CLICK_REACH)));
  useEffect(() => listen(boxRef.current!, { onMove: move, onTap: tap, onHover: setHover }), []);
  useLayoutEffect(() => {
    const box = boxRef.current!;
    const observer = new ResizeObserver(() => setWidth(box.clientWidth));
    observer.observe(box);
    return () => observer.disconnect();
  }, []);

  const time = moment?.time ?? Math.min(now, to);
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = lengthOf(view) / (event.shiftKey ? 5 : KEY_STEPS);
    const own = landmarks.findIndex((landmark) => isSame(landmark, moment));
    const jump = (landmark?: Landmark): void => landmark && onChoose(landmark);
    const actions: Record<string, () => void> = {
      ArrowLeft: () => onChoose(rounded(time - step)),
      ArrowRight: () => onChoose(rounded(time + step)),
      PageUp: () => jump(own < 0 ? landmarks.findLast((landmark) => landmark.time <= time) : landmarks[own - 1]),
      PageDown: () => jump(own < 0 ? landmarks.find((landmark) => landmark.time >= time) : landmarks[own + 1]),
      Home: () => onChoose(rounded(from)),
      End: () => onChoose({ time: now }),
      Escape: () => onChoose(),
      ...Object.fromEntries(['+', '=', 'ArrowUp'].map((key) => [key, () => onZoom(1 / 2)])),
      ...Object.fromEntries(['-', 'ArrowDown'].map((key) => [key, () => onZoom(2)])),
    };
    if (!actions[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    actions[event.key]!();
  };

  const hovered = hover === undefined ? undefined : momentAt(hover, CLICK_REACH);
  const uncounted = uncountedUntil(backups);
  return (
    <div class="surface" ref={boxRef}>
      <div
        role="slider"
        tabIndex={0}
        aria-label="Recovery point"
        aria-describedby={helpId}
        aria-valuemin={Math.round(Math.min(from, time))}
        aria-valuemax={Math.max(now, time)}
        aria-valuenow={Math.round(time)}
        aria-valuetext={moment ? `${dayAndClock(time)}. ${describe(backups, landmarks.find((other) => isSame(other, moment)) ?? moment)}` : 'None is chosen'}
        onKeyDown={onKeyDown}
      >
        <Band backups={backups} view={view} />
        {uncounted > from && (
          <Stretch span={{ from, to: uncounted }} view={view} kind="uncounted">
            {placeOf(uncounted, view) * width > 100 ? 'Not counted' : ''}
          </Stretch>
        )}
        {width > 0 && <Plot bars={bars} view={view} width={width} />}
        {!backups.changes && <span class="uncounted whole">To see the writes, your user needs the permission query.</span>}
        {moment && contains(view, moment.time) && <span class="needle" style={{ left: leftOf(moment.time, view) }} />}
      </div>
      <Flags landmarks={landmarks} view={view} width={width} moment={moment} onChoose={onChoose} />
      {hovered && (
        <div class={`hover ${hover! > 0.6 ? 'leftwards' : ''}`} style={{ left: leftOf(hovered.time, view) }} aria-hidden="true">
          <div>
            <b>{dayAndClock(hovered.time, lengthOf(view) < MINUTE ? 'millisecond' : 'second')}</b>
            <span>{describe(backups, hovered)}</span>
            <Counts bar={bars.find(({ from, to }) => from <= hovered.time && hovered.time < to)} />
          </div>
        </div>
      )}
    </div>
  );
}

/** Returns the time until which the database had writes that weren't counted, or 0 if it is new. */
function uncountedUntil(backups: Backups): number {
  if (!backups.changes) return 0;
  const from = Date.parse(backups.changes.from ?? backups.now);
  return oldest(backups) < from || backups.events.some(({ kind }) => kind === 'recovery') ? from : 0;
}

function describe(backups: Backups, moment: Moment | Landmark): string {
  if ('label' in moment) return moment.label;
  const isPossible = isRestorable(backups, moment.time);
  return isPossible === undefined ? 'May not be restorable' : isPossible ? 'Can be restored' : "Can't be restored";
}

function Counts({ bar }: { bar?: Bar }): JSX.Element | null {
  if (!bar || !(bar.written + bar.deleted)) return null;
  const count = (rows: number): string => rows.toLocaleString('en', bar.isAverage ? { maximumSignificantDigits: 2 } : undefined);
  const length = lengthOf(bar) < SECOND ? `${lengthOf(bar)} ms` : lengthOfTime(lengthOf(bar) / SECOND);
  return (
    <small>
      {bar.isAverage && 'About '}
      {count(bar.written)} rows written and {count(bar.deleted)} deleted in {length}
    </small>
  );
}
