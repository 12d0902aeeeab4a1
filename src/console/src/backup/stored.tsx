import { Archive } from 'lucide-preact';
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get } from '../api';
import { bytes, dayAndClock, plural, sentence } from '../format';
import { useLoaded, useTask } from '../hooks';
import { restoreUrl } from '../recovery-point';
import { go } from '../route';
import { Card, Empty, Notice } from '../ui';
import type { Store } from './backups';

/** Number of full backups that are listed until the user asks for all. */
const FIRST_COUNT = 5;

/** Lists the full backups, and says how large the log archive is. */
export function Stored({ store, refreshes, mayCompare }: { store: Store; refreshes: number; mayCompare: boolean }): JSX.Element {
  const { full_backups: backups, full_backup_count: count } = store;
  const [isWhole, setWhole] = useState(false);
  const [opening, start] = useTask<void>();
  const compare = async (backup: string): Promise<void> =>
    go(restoreUrl(await get<{ at: string }>(`db/open?${new URLSearchParams({ backup })}`, { method: 'POST' }).then(({ at }) => ({ at }))));
  return (
    <Card title="Full backups" lead={store.has_archive ? <ArchiveSize key={`${refreshes} ${store.ranges.length}`} /> : 'There is no log archive, so the states between them are not kept.'}>
      {!count && <Empty icon={Archive}>There is no full backup yet.</Empty>}
      <ul class="list">
        {(isWhole ? backups : backups.slice(0, FIRST_COUNT)).map(({ name, time, bytes: size }) => (
          <li key={name}>
            <div>
              <b>{time ? dayAndClock(Date.parse(time)) : 'Of an unknown time'}</b>
              <small>{name}</small>
            </div>
            <span class="number">{bytes(size)}</span>
            {mayCompare && (
              <button type="button" aria-label={`Compare with the backup ${name}`} disabled={opening.isRunning} onClick={() => start(() => compare(name))}>
                Compare …
              </button>
            )}
          </li>
        ))}
      </ul>
      {!isWhole && backups.length > FIRST_COUNT && (
        <button type="button" onClick={() => setWhole(true)}>
          Show {backups.length - FIRST_COUNT} more
        </button>
      )}
      {isWhole && count > backups.length && <small>These are the newest of {plural(count, 'full backup')}.</small>}
      <div role="status">
        {opening.isRunning && (
          <p>
            <progress aria-label="Progress" /> Fetching the backup …
          </p>
        )}
      </div>
      {opening.error && <Notice tone="bad">{sentence(opening.error)}</Notice>}
    </Card>
  );
}

/** The node lists the whole archive for this, so it is asked again only if the user refreshes, or the ranges change. */
function ArchiveSize(): string {
  const { value, error } = useLoaded(({ signal }) => get<{ archive_bytes: number; archive_objects: number }>('backups?size', { signal }), []);
  if (error) return `The size of the log archive is unknown. ${sentence(error)}`;
  if (!value) return 'Measuring the log archive …';
  return `Beside them, the log archive takes ${bytes(value.archive_bytes)} in ${plural(value.archive_objects, 'object')}.`;
}
