import { useState } from 'preact/hooks';

/** A state of the database that a time-travel query can read. */
export interface RecoveryPoint {
  /** The value of the parameter `at`: a time, or a log entry. */
  at: string;
  /** The time to show for it. */
  time: string;
  /** Whether it is the state right before the write at `time`. */
  isBefore?: boolean;
}

/** What the query page reads: the current database, or a recovery point. */
export interface QueryTarget {
  point?: RecoveryPoint;
  /** The table that is opened at first. */
  table?: string;
}

/** Choices of the picker, each with its age in minutes. */
const AGES = { '5 minutes ago': 5, 'an hour ago': 60, 'a day ago': 24 * 60 };

/** Returns the URL of the page for a restore or an undo. `target` has the parameters of `/db/restore`. */
export function restoreUrl(target: string | { at: string }): string {
  return `#/past/${encodeURIComponent(new URLSearchParams(target).toString())}`;
}

/** Formats a time in the user's time zone, without the date if it is today. */
export function local(time: string): string {
  const date = new Date(time);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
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
      <label onFocusOut={() => setTyping(false)}>
        Recovery point <TimeInput isFocused={isTyping} time={point?.time} onPick={(time) => time && pick(time)} />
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
        <option value="">another time …</option>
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
        Restore to this point …
      </a>
    </div>
  );
}

interface TimeProps {
  time?: string;
  /** Whether the field gets the focus when it appears. */
  isFocused?: boolean;
  onPick: (time?: string) => void;
}

const focus = (field: HTMLElement | null) => field?.focus();

/** A field for a time, to the second. `onPick` gets the time in UTC, or nothing if the field is empty. */
export function TimeInput({ time, isFocused, onPick }: TimeProps) {
  return (
    <input
      ref={isFocused ? focus : undefined}
      type="datetime-local"
      step="1"
      value={time ? inField(time) : ''}
      onChange={({ currentTarget: { validity, value } }) => {
        // A partly typed time is no value yet.
        if (!validity.badInput) onPick(value ? new Date(value).toISOString() : undefined);
      }}
    />
  );
}

/** Formats a time for a `datetime-local` field: in the browser's time zone, without an offset. */
function inField(time: string): string {
  const date = new Date(time);
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}
