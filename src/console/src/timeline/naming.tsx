import type { JSX } from 'preact';
import type { Store } from '../backup/backups';
import { NameForm } from '../backup/named-points';
import { dayAndClock } from '../format';
import { Notice } from '../ui';
import type { Around } from './log';
import type { Moment } from './moment';

interface Props {
  store: Store;
  moment: Moment;
  around?: Around;
  onDone: () => void;
}

/** Offers a name for the state that is closest to a moment. The store can keep only the present, or a base backup. */
export function Naming({ store, moment, around, onDone }: Props): JSX.Element {
  if (!moment.at && around?.after?.length === 0) {
    return (
      <>
        <p class="hint">No write has followed this recovery point yet, so it is the present state.</p>
        <NameForm isFocused onDone={onDone} />
      </>
    );
  }
  const last = moment.write ? moment.time - 1 : moment.time;
  const base = [...store.kept, ...store.base_backups].findLast(({ time }) => Date.parse(time) <= last);
  if (!base) return <Notice tone="neutral">Only a base backup can get a name, and there is none before this time.</Notice>;
  const time = Date.parse(base.time);
  const lastWrite = around?.before.at(-1);
  const isSame = base.at === moment.at || (!!lastWrite && Date.parse(lastWrite.time) <= time);
  return (
    <>
      <p class="hint">
        Only a base backup can get a name. The last one up to this time is from <b>{dayAndClock(time)}</b>.{' '}
        {isSame ? 'It has the same data.' : 'It lacks the writes since then. To keep exactly this recovery point, download it.'}
      </p>
      <NameForm key={base.at} isFocused at={base.at} onDone={onDone} />
    </>
  );
}
