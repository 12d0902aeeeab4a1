import { useState } from 'preact/hooks';
import { get } from './api';
import { local } from './format';
import { routeUrl } from './route';

/** A state of the database that a time-travel query can read. */
export interface RecoveryPoint {
  /** The value of the parameter `at`: a time, a log entry, or a name. */
  at: string;
  /** The time to show for it. */
  time: string;
  /** Whether it is the state right before the write at `time`. */
  isBefore?: boolean;
}

/** Choices of the picker, each with its age in minutes. */
const AGES = { '5 minutes ago': 5, 'an hour ago': 60, 'a day ago': 24 * 60 };

/** Returns the URL of the page for a restore or an undo. `target` has the parameters of `/db/restore`. */
export function restoreUrl(target: string | { at: string }): string {
  return `#/past/${encodeURIComponent(new URLSearchParams(target).toString())}`;
}

/** Returns the URL of a table's definition, or of the overview if `table` is empty. */
export function schemaUrl(table: string, point?: RecoveryPoint): string {
  return routeUrl('schema', table, pointParameters(point));
}

/** Returns the parameters of a route that `pointOf` reads. */
export function pointParameters(point?: RecoveryPoint): string[][] {
  if (!point) return [];
  return [['at', point.at], ...(point.isBefore ? [['write', point.time]] : [])];
}

/** Returns the recovery point that the parameters of a route name. */
export function pointOf(parameters: URLSearchParams): RecoveryPoint | undefined {
  const at = parameters.get('at');
  return at ? { at, time: parameters.get('write') ?? at, isBefore: parameters.has('write') } : undefined;
}

/** Chooses the recovery point for queries. Without one, they read the current database. */
export function PointPicker({ point, onPick }: { point?: RecoveryPoint; onPick: (point: RecoveryPoint) => void }) {
  const [isTyping, setTyping] = useState(false);
  const pick = (time: string) => {
    setTyping(false);
    onPick({ at: time, time });
  };
  const choose = (minutes: string) =>
    minutes ? pick(new Date(Date.now() - Number(minutes) * 60_000).toISOString()) : setTyping(true);
  if (point || isTyping) {
    return (
      <label>
        Recovery point <TimeInput takesName isFocused={isTyping} time={point?.time} onPick={(time) => (time ? pick(time) : setTyping(false))} />
      </label>
    );
  }
  return (
    <label>
      Recovery point{' '}
      <select value="now" onChange={(event) => choose(event.currentTarget.value)}>
        <option value="now">now</option>
        {Object.entries(AGES).map(([name, minutes]) => (
          <option key={name} value={minutes}>
            {name}
          </option>
        ))}
        <option value="">another time, or a name …</option>
      </select>
    </label>
  );
}

interface BannerProps {
  point: RecoveryPoint;
  /** The node's progress in restoring the recovery point. */
  progress: string;
  onEnd: () => void;
}

/** Shows that queries read a recovery point, and offers to leave or restore it. */
export function Banner({ point, progress, onEnd }: BannerProps) {
  return (
    <div class="banner" role="status">
      <span>
        Time travel: the database as of <b>{point.isBefore && 'right before the write at '}{local(point.time)}</b>
        {progress && (
          <small>
            <progress aria-label="Progress" /> {progress}
          </small>
        )}
      </span>
      <button type="button" onClick={onEnd}>
        Back to now
      </button>
      <a class="button" href={restoreUrl({ at: point.at })}>
        Roll back to this point …
      </a>
    </div>
  );
}

interface TimeProps {
  time?: string;
  /** Whether the field gets the focus when it appears. */
  isFocused?: boolean;
  /** Whether the field also accepts the name of a recovery point. A name is passed to `onPick` unchanged. */
  takesName?: boolean;
  onPick: (time?: string) => void;
}

/** A `ref` that gives its element the focus. */
export const focus = (field: HTMLElement | null): void => field?.focus();

/**
 * An input field for a time in an informal format, such as `10m ago`. The node parses the input, and the field then
 * shows the result. `onPick` gets the time in UTC, or `undefined` if the field is empty.
 */
export function TimeInput({ time, isFocused, takesName, onPick }: TimeProps) {
  const [refused, setRefused] = useState<{ text: string; why: string }>();
  const pick = async (text: string) => {
    setRefused(undefined);
    try {
      const isName = takesName && /^[a-z][\w.-]*$/i.test(text.trim());
      onPick(isName ? text.trim() : text.trim() ? await read(text) : undefined);
    } catch (error) {
      setRefused({ text, why: (error as Error).message.replace(/^\w+ must be/, 'Type') });
    }
  };
  const shown = refused?.text ?? (time ? inField(time) : '');
  return (
    <>
      <input
        key={shown}
        ref={isFocused ? focus : undefined}
        size={19}
        placeholder="14:03, or 10m ago"
        defaultValue={shown}
        aria-invalid={!!refused}
        onChange={(event) => pick(event.currentTarget.value)}
      />
      {refused && <small class="bad"> {refused.why}</small>}
    </>
  );
}

/** Asks the node to parse a time in the browser's time zone. */
async function read(text: string): Promise<string> {
  const ask = async (date: Date) => {
    const minutes = Math.abs(date.getTimezoneOffset());
    const [hours, rest] = [Math.floor(minutes / 60), minutes % 60].map((number) => `${number}`.padStart(2, '0'));
    const query = new URLSearchParams({ from: text, zone: `${date.getTimezoneOffset() > 0 ? '-' : '+'}${hours}:${rest}`, limit: '1' });
    return new Date((await get<{ from: string }>(`db/log?${query}`)).from);
  };
  const time = await ask(new Date());
  // Because of daylight saving time, the UTC offset at that time may differ from today's. If so, ask again with the
  // offset of that time.
  return (time.getTimezoneOffset() === new Date().getTimezoneOffset() ? time : await ask(time)).toISOString();
}

/** Formats a time in the browser's time zone, without an offset. */
function inField(time: string): string {
  const date = new Date(time);
  // A link may specify a recovery point in any form that the API accepts. Anything but a timestamp is shown unchanged.
  if (local(time) === time || Number.isNaN(date.getTime())) return time;
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19).replace('T', ' ');
}
