import { useState } from 'preact/hooks';

/** A moment at which the database can be looked at. */
export interface Moment {
  /** The moment as `at` takes it: a time, or an entry of the log. */
  at: string;
  /** When it was. */
  time: string;
  /** Whether it is the moment right before something was written at this time. */
  isBefore?: boolean;
}

/** What the page for queries shows: the database as it is now, or as it was. */
export interface View {
  moment?: Moment;
  /** The table that is opened at first. */
  table?: string;
}

/** Choices of the picker, each with its age in minutes. */
const AGES = { 'was 5 minutes ago': 5, 'was an hour ago': 60, 'was a day ago': 24 * 60 };

/** Returns the address of the page that takes something back. `target` has the parameters of `/db/restore`. */
export function wayTo(target: string | { at: string }): string {
  return `#/past/${encodeURIComponent(new URLSearchParams(target).toString())}`;
}

/** Writes a time for people. The day is left out if it is today. */
export function local(time: string): string {
  const date = new Date(time);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
}

/** Chooses the moment at which the database is looked at. Without one, that is now. */
export function MomentPicker({ moment, onPick }: { moment?: Moment; onPick: (moment: Moment) => void }) {
  const [isTyping, setTyping] = useState(false);
  const pick = (time: string) => {
    setTyping(false);
    onPick({ at: time, time });
  };
  const choose = (minutes: string) =>
    minutes ? pick(new Date(Date.now() - Number(minutes) * 60_000).toISOString()) : setTyping(true);
  if (moment || isTyping) {
    return (
      <label onFocusOut={() => setTyping(false)}>
        The database as it was at <TimeInput isFocused={isTyping} time={moment?.time} onPick={(time) => time && pick(time)} />
      </label>
    );
  }
  return (
    <label>
      The database as it{' '}
      <select value="now" onChange={(event) => choose(event.currentTarget.value)}>
        <option value="now">is now</option>
        {Object.entries(AGES).map(([name, minutes]) => (
          <option key={name} value={minutes}>
            {name}
          </option>
        ))}
        <option value="">was at …</option>
      </select>
    </label>
  );
}

interface BannerProps {
  moment: Moment;
  /** How far the node is with restoring the moment. */
  progress: string;
  onEnd: () => void;
}

/** Says that the page shows the past, and leads out of it. */
export function Banner({ moment, progress, onEnd }: BannerProps) {
  return (
    <div class="banner" role="status">
      <span>
        You are looking at the past: <b>{moment.isBefore && 'right before the write of '}{local(moment.time)}</b>
        {progress && (
          <small>
            <progress aria-label="Progress" /> {progress}
          </small>
        )}
      </span>
      <button type="button" onClick={onEnd}>
        Back to now
      </button>
      <a class="button" href={wayTo({ at: moment.at })}>
        Restore it …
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
        // A time that is only typed in part is no value yet.
        if (!validity.badInput) onPick(value ? new Date(value).toISOString() : undefined);
      }}
    />
  );
}

/** Writes a time as such a field has it: in the time of the browser, without an offset. */
function inField(time: string): string {
  const date = new Date(time);
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}
