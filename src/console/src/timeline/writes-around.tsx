import type { JSX } from 'preact';
import type { Backups } from '../backup/backups';
import { clock, day, dayAndClock, plural } from '../format';
import { summary, type Write } from '../writes';
import type { Around } from './log';
import type { Moment } from './moment';

interface Props {
  around: Around;
  moment: Moment;
  backups: Backups;
  /** The write right before which the moment lies. */
  chosen?: Write;
  onChoose: (moment: Moment) => void;
}

/** Lists the writes before and after a moment. A click chooses the moment right before one of them. */
export function WritesAround({ around: { before, after }, moment, backups, chosen, onChoose }: Props): JSX.Element {
  const item = (write: Write): JSX.Element => {
    const { index, rows_changed: rows, rows_deleted: deleted } = write;
    const time = Date.parse(write.time);
    const isRecovery = write.kind === 'load' && backups.events.some((event) => event.kind === 'recovery' && Date.parse(event.time) === time);
    return (
      <li key={`${index} ${time}`}>
        <button type="button" aria-pressed={write === chosen} onClick={() => onChoose({ time, write: index })}>
          <time dateTime={write.time} title={dayAndClock(time, 'millisecond')}>
            {(day(time) === day(moment.time) ? clock : dayAndClock)(time)}
          </time>
          <code>{isRecovery ? 'The cluster was recovered from its backups.' : summary(write)}</code>
          {rows !== undefined && <span class={deleted ? 'bad' : ''}>{deleted === rows && rows ? `−${plural(rows, 'row')}` : plural(rows, 'row')}</span>}
        </button>
      </li>
    );
  };
  const here = (
    <li key="here" class="here">
      The chosen recovery point
    </li>
  );
  return (
    <ol class="around" aria-label="The writes around it, the oldest first">
      {!before.length && <li class="none">No earlier write was found.</li>}
      {[...before.map(item), here, ...(after ?? []).map(item)]}
      {!after?.length && <li class="none">{after ? `Nothing was written until ${clock(Date.parse(backups.now))}.` : "The next writes couldn't be found."}</li>}
    </ol>
  );
}
