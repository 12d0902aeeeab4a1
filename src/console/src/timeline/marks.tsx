/** What the timeline draws above and on top of its chart. */
import { Bookmark, FileUp, LifeBuoy, type LucideIcon, PencilLine, Trash2 } from 'lucide-preact';
import type { JSX } from 'preact';
import { archivedSpans, type Backups, interruptions, recentSpan, type Span, spanOf } from '../backup/backups';
import { dayAndClock } from '../format';
import type { Landmark } from './landmarks';
import { isSame, type Moment } from './moment';
import { contains, placeOf, SECOND } from './view';

/** Returns the CSS offset of a time. */
export function leftOf(time: number, view: Span): string {
  return `${placeOf(time, view) * 100}%`;
}

/** Covers the visible part of a period. */
export function Stretch({ span, view, kind, children }: { span: Span; view: Span; kind: string; children?: string }): JSX.Element | null {
  const [from, to] = [Math.max(span.from, view.from), Math.min(span.to, view.to)];
  if (from > to) return null;
  return (
    <span class={kind} style={{ left: leftOf(from, view), width: `${(placeOf(to, view) - placeOf(from, view)) * 100}%` }}>
      {children}
    </span>
  );
}

/** Draws what can be restored. */
export function Band({ backups, view }: { backups: Backups; view: Span }): JSX.Element {
  const { store } = backups;
  const recent = recentSpan(backups);
  const dots = (kind: string, states: { time: string | null }[] = []): JSX.Element[] =>
    states
      .flatMap(({ time }) => (time && contains(view, Date.parse(time)) ? Date.parse(time) : []))
      .map((time, at) => <span key={at} class={kind} style={{ left: leftOf(time, view) }} />);
  return (
    <div class="band" aria-hidden="true">
      {store?.error && <Stretch span={view} view={view} kind="unknown" />}
      {breaks(backups).map((span) => (
        <Stretch key={span.from} span={span} view={view} kind="unknown" />
      ))}
      {store?.gaps.map((gap) => <Stretch key={gap.from} span={spanOf(gap)} view={view} kind="gap" />)}
      {recent && <Stretch span={recent} view={view} kind="recent" />}
      {archivedSpans(backups).map((span) => (
        <Stretch key={span.from} span={span} view={view} kind="archived" />
      ))}
      {dots('full', store?.full_backups)}
      {dots('kept', store?.kept)}
    </div>
  );
}

/** Returns the interruptions that aren't drawn as gaps. */
function breaks(backups: Backups): Span[] {
  const gaps = backups.store?.gaps.map(spanOf) ?? [];
  return interruptions(backups).filter(({ from, to }) => !gaps.some((gap) => contains(gap, (from + to) / 2)));
}

/** The landmarks that get a flag, the most important kind first. */
const ICONS: Partial<Record<Landmark['kind'], LucideIcon>> = {
  deletion: Trash2,
  recovery: LifeBuoy,
  point: Bookmark,
  load: FileUp,
  change: PencilLine,
};

/** Sizes in pixels, which only have to be about right. */
const ICON_WIDTH = 28;
const LETTER_WIDTH = 6.8;
const LABEL_WIDTH_MAX = 190;

/** Number of flags for large writes of each kind. More would hide the largest. */
const LARGE_WRITES_MAX = 3;

interface FlagsProps {
  landmarks: Landmark[];
  view: Span;
  width: number;
  moment?: Moment;
  onChoose: (moment: Moment) => void;
}

/** Draws a button for each landmark that has room. Less important ones lose their label first, and then their button. */
export function Flags({ landmarks, view, width, moment, onChoose }: FlagsProps): JSX.Element {
  const ranked = Object.keys(ICONS).flatMap((kind) => {
    const own = landmarks.filter((landmark) => landmark.kind === kind && contains(view, landmark.time));
    return own[0]?.rows ? own.sort((one, other) => other.rows! - one.rows!).slice(0, LARGE_WRITES_MAX) : own.reverse();
  });
  const flags: { landmark: Landmark; row: string; left: number; size: number }[] = [];
  for (const landmark of ranked) {
    const x = placeOf(landmark.time, view) * width;
    const row = landmark.kind === 'deletion' ? 'lower' : 'upper';
    const whole = Math.min(ICON_WIDTH + 6 + landmark.label.length * LETTER_WIDTH, LABEL_WIDTH_MAX);
    const inside = (left: number, size: number): [number, number] => [Math.min(Math.max(left, 0), width - size), size];
    // The flag of a deletion stands beside its bar. The others are centred on their stems if there is room.
    const choices: [number, number][] =
      row === 'lower'
        ? [[x - whole - 12, whole], [x + 12, whole], inside(x - ICON_WIDTH / 2, ICON_WIDTH)]
        : [inside(x - whole / 2, whole), inside(x - whole + ICON_WIDTH / 2, whole), inside(x - ICON_WIDTH / 2, whole), inside(x - ICON_WIDTH / 2, ICON_WIDTH)];
    const isFree = ([left, size]: [number, number]): boolean =>
      left >= 0 && left + size <= width && flags.every((flag) => flag.row !== row || left > flag.left + flag.size + 3 || flag.left > left + size + 3);
    const [left, size] = choices.find(isFree) ?? [];
    if (left !== undefined) flags.push({ landmark, row, left, size: size! });
  }
  return (
    <div class="flags">
      {ranked.map(({ kind, time }, at) => kind !== 'deletion' && <span key={at} class={`stem is-${kind}`} style={{ left: leftOf(time, view) }} />)}
      {flags
        .sort((one, other) => one.landmark.time - other.landmark.time)
        .map(({ landmark, row, left, size }) => {
          const { kind, label, time, write } = landmark;
          const Icon = ICONS[kind]!;
          const name = `${label}, ${dayAndClock(time)}`;
          return (
            <button
              key={`${label} ${time} ${write}`}
              type="button"
              class={`flag ${row} is-${kind}`}
              style={{ left: `${left}px`, width: `${size}px` }}
              title={name}
              aria-label={name}
              aria-pressed={isSame(landmark, moment)}
              onClick={() => onChoose(landmark)}
            >
              <Icon />
              {size > ICON_WIDTH && <span>{label}</span>}
            </button>
          );
        })}
    </div>
  );
}

/** Explains the colours that are in use. `isExact` says whether each write is drawn at its own time. */
export function Legend({ backups, isExact }: { backups: Backups; isExact: boolean }): JSX.Element {
  const { store, changes } = backups;
  const recent = recentSpan(backups);
  const isArchived = recent && archivedSpans(backups).some(({ from, to }) => from <= recent.from && recent.to <= to + SECOND);
  const entries: [kind: string, text: string, isUsed: unknown][] = [
    ['archived', 'Any time can be restored', store?.ranges.length],
    ['recent', "Only on this node's disk", recent && !isArchived],
    ['kept', 'Kept state', store?.kept.length],
    ['full', 'Full backup', store?.full_backups.length],
    ['gap', 'Gap', store?.gaps.length],
    ['unknown', 'Unknown', store?.error || breaks(backups).length],
    ['written', 'Rows written', changes],
    ['deleted', 'Rows deleted', changes],
  ];
  return (
    <p class="legend">
      {entries.map(([kind, text, isUsed]) => !!isUsed && <span key={kind}><i class={kind} /> {text}</span>)}
      {!isExact && !!changes?.periods.length && <span>Bars are averages, except for the largest writes</span>}
    </p>
  );
}
