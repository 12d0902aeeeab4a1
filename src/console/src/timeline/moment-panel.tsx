import { Bookmark, Download, GitCompareArrows, SquareTerminal, Table2, Undo2, X } from 'lucide-preact';
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import type { Source } from '../api';
import { type Backups, isRestorable } from '../backup/backups';
import { browseUrl } from '../browse/view';
import { dayAndClock, lengthOfTime, sentence } from '../format';
import { useLoaded } from '../hooks';
import type { Permissions } from '../permissions';
import { type RecoveryPoint, restoreUrl } from '../recovery-point';
import { Loading, Notice } from '../ui';
import { target, type Write } from '../writes';
import { type Around, fetchAround, NEIGHBOURS } from './log';
import { type Moment, momentUrl } from './moment';
import { Naming } from './naming';
import { WritesAround } from './writes-around';

interface Props {
  backups: Backups;
  moment: Moment;
  permissions: Permissions;
  onChoose: (moment?: Moment) => void;
  onQuery: (point: RecoveryPoint) => void;
  onUndo: (write: Write) => void;
  onNamed: () => void;
}

/** Offers what can be done with the chosen moment, beside the writes around it. */
export function MomentPanel({ backups, moment, permissions: { may, lacks }, onChoose, onQuery, onUndo, onNamed }: Props): JSX.Element {
  const now = Date.parse(backups.now);
  const [isNaming, setNaming] = useState(false);
  // New writes matter only while the list has room for them.
  const [fullMoment, setFullMoment] = useState({ url: '', lastWrite: '' });
  const url = momentUrl(moment);
  const lastWrite = fullMoment.url === url ? fullMoment.lastWrite : (backups.changes?.periods.at(-1)?.to ?? '');
  const load = async ({ signal }: Source): Promise<Around> => {
    const found = await fetchAround(moment, now, signal);
    if (found.after?.length === NEIGHBOURS && !signal?.aborted) setFullMoment({ url, lastWrite });
    return found;
  };
  const around = useLoaded(may('query') ? load : undefined, [url, lastWrite]);
  const isLoading = may('query') && !around.value && !around.error;
  const write = around.value?.after?.find(({ index }) => index === moment.write);
  const time = new Date(moment.time).toISOString();
  const point = pointAt(backups, moment, write);
  const undo = write && target(write);
  const isNamed = backups.store?.points?.some(({ name }) => name === moment.at);
  const title = moment.write ? 'Right before the write on' : isNamed ? `${moment.at}, from` : moment.at ? 'The kept state of' : 'The database on';
  const isDoubtful = !moment.at && !write?.before && isRestorable(backups, moment.time) === undefined;
  const isPending = isLoading && !!moment.write;
  const close = (): void => {
    // The focused button disappears with this panel.
    document.querySelector<HTMLElement>('[role=slider]')?.focus();
    onChoose();
  };
  return (
    <section class="moment" aria-label="The chosen recovery point">
      <div>
        <header>
          <h3>
            <small>{title}</small> <time dateTime={time}>{dayAndClock(moment.time)}</time>{' '}
            {moment.time <= now && <small>{lengthOfTime((now - moment.time) / 1000)} ago</small>}
          </h3>
          <button type="button" class="icon" aria-label="Close this recovery point" onClick={close}>
            <X />
          </button>
        </header>
        {isPending && <Loading>Looking for the write …</Loading>}
        {!isPending && (!point || isDoubtful) && <Notice tone="warning">{whyNot(backups, moment)}</Notice>}
        {!isPending && point && (
          <div class="actions">
            {undo && may('timeTravel') && (
              <a class="button main" href={restoreUrl(undo)} onClick={() => onUndo(write)}>
                <Undo2 /> {may('restore') ? 'Undo this write …' : 'Preview the undo'}
              </a>
            )}
            {may('timeTravel') && (
              <>
                <a class="button" href={restoreUrl({ at: point.at })}>
                  <GitCompareArrows /> {may('restore') ? 'Compare, roll back …' : 'Compare with now'}
                </a>
                <a class="button" href={browseUrl({ table: write?.tables?.[0] ?? '', point })}>
                  <Table2 /> Browse as it was
                </a>
                <button type="button" onClick={() => onQuery(point)}>
                  <SquareTerminal /> Query as it was
                </button>
              </>
            )}
            {may('downloadPast') && (
              <a class="button" href={`../db/backup?${new URLSearchParams({ at: point.at, timeout: '1h' })}`} download={`backup-${time.replace(/[-:]|\.\d+/g, '')}.sqlite`}>
                <Download /> Download it
              </a>
            )}
            {may('backUp') && backups.store?.has_archive && !isNamed && (
              <button type="button" aria-expanded={isNaming} onClick={() => setNaming(!isNaming)}>
                <Bookmark /> Name it …
              </button>
            )}
          </div>
        )}
        {point && isNaming && !isNamed && backups.store && <Naming store={backups.store} moment={moment} around={around.latest} onDone={onNamed} />}
        {point && lacks('restore') && (
          <Notice tone="neutral">
            {lacks('timeTravel') ? `To look at this state, your user needs ${lacks('timeTravel')}. ` : ''}
            To bring rows back, your user needs {lacks('restore')}.
          </Notice>
        )}
      </div>
      <div aria-busy={isLoading}>
        {isLoading && !around.latest && <Loading>Reading the writes around it …</Loading>}
        {around.error && <Notice tone="bad">{sentence(around.error)}</Notice>}
        {/* The old list stays while the next one loads, so that its button keeps the focus. */}
        {around.latest && !around.error && <WritesAround around={around.latest} moment={moment} backups={backups} chosen={write} onChoose={onChoose} />}
      </div>
    </section>
  );
}

/** Returns the recovery point of a moment, unless that is known to be out of reach. */
function pointAt(backups: Backups, moment: Moment, write?: Write): RecoveryPoint | undefined {
  const time = new Date(moment.time).toISOString();
  if (moment.at) return { at: moment.at, time };
  if (write?.before) return { at: write.before, time: write.time, isBefore: true };
  // The state at the time of a write includes that write.
  const last = moment.write ? moment.time - 1 : moment.time;
  return isRestorable(backups, last) === false ? undefined : { at: new Date(last).toISOString(), time, isBefore: !!moment.write };
}

function whyNot(backups: Backups, { time }: Moment): string {
  const { now, store } = backups;
  if (time > Date.parse(now)) return 'This time is after the end of the timeline.';
  if (store?.gaps.some(({ from, to }) => Date.parse(from) <= time && time <= Date.parse(to))) {
    return 'This recovery point is probably lost, because it lies in a gap of the log archive. Only its first states may be left.';
  }
  if (store?.error) return "This recovery point needs the store, which can't be read now.";
  if (isRestorable(backups, time) === undefined) {
    return 'The log archive is interrupted around here. This recovery point can be restored only if it is before the last upload, so try it.';
  }
  return "This recovery point can't be restored. Choose one on the green band, a kept state or a named recovery point.";
}
