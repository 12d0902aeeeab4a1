import type { JSX } from 'preact';
import { get } from '../api';
import { capitalize, sentence } from '../format';
import { useLoaded, useTask } from '../hooks';
import type { Permissions } from '../permissions';
import { Card, Loading, Notice } from '../ui';

/** The sources in the store that have writes which this cluster lacks. */
interface Promotion {
  set_aside: { name: string; last_write: string; writes: string; setting: string }[];
}

interface Props {
  /** Whether the conflict still exists. The outcome of a promotion stays visible after it has ended. */
  isOpen: boolean;
  permissions: Permissions;
  onDone: () => void;
}

/** Lists the candidates for a recovery, and promotes this cluster. */
export function Conflict({ isOpen, permissions, onDone }: Props): JSX.Element | null {
  const [task, start] = useTask<Promotion>();
  const isAsked = isOpen && permissions.may('manageStore');
  const preview = useLoaded(isAsked ? ({ signal }) => get<Promotion>('auto-backup?promote&dry_run', { method: 'POST', signal }) : undefined, []);
  const promote = (): void => {
    if (!confirm('Recoveries will leave out the writes of all other clusters, also later ones. Promote this cluster?')) return;
    start(() => get<Promotion>('auto-backup?promote', { method: 'POST' }).finally(onDone));
  };
  if (task.value) {
    return (
      <div role="status">
        <Notice tone="good">
          Recoveries now take this cluster.
          {task.value.set_aside.map(({ name, setting }) => (
            <p key={name}>
              Until retention removes {name}, you can restore it with <code>{setting}</code>.
            </p>
          ))}
        </Notice>
      </div>
    );
  }
  if (!isOpen) return null;
  const error = task.error ?? preview.error;
  return (
    <Card title="Which cluster should a recovery take?" lead="Promote the cluster that is production. If that is another one, do so in its console.">
      {isAsked && !preview.value && !preview.error && <Loading>Looking for the candidates …</Loading>}
      {preview.value && (
        <ul class="list">
          <li>
            <div>
              <b>This cluster</b>
              <small>{preview.value.set_aside.length ? 'Its backups go on beside the others.' : 'The store has no write that it lacks.'}</small>
            </div>
            <button type="button" class="main" disabled={task.isRunning} onClick={promote}>
              {task.isRunning ? 'Promoting …' : 'Promote this cluster …'}
            </button>
          </li>
          {preview.value.set_aside.map(({ name, last_write: lastWrite, writes }) => (
            <li key={name}>
              <div>
                <b>{capitalize(name)}</b>
                <small>
                  {sentence(`last write: ${lastWrite}`)} This cluster lacks {writes}.
                </small>
              </div>
            </li>
          ))}
        </ul>
      )}
      {error && <Notice tone="bad">{sentence(error)}</Notice>}
      {permissions.lacks('manageStore') && (
        <Notice tone="neutral">To see the candidates and promote one, your user needs {permissions.lacks('manageStore')}.</Notice>
      )}
    </Card>
  );
}
