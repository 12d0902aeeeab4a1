import { CloudUpload } from 'lucide-preact';
import type { JSX } from 'preact';
import { get, type Status } from '../api';
import { bytes, clock, sentence } from '../format';
import { usePolled, useTask } from '../hooks';
import type { Member } from '../members';

type Upload = NonNullable<Status['auto_backups']>['upload'];

/** Makes a full backup, and shows the progress of any that is running. */
export function BackUpNow({ leader, onDone }: { leader?: Member; onDone: () => void }): JSX.Element {
  const [task, start] = useTask<unknown>();
  const fetchUpload = async (): Promise<Upload> => {
    if (!task.isRunning || !leader) return undefined;
    return (await get<Status['auto_backups']>(`status?key=auto_backups&node=${encodeURIComponent(leader.id)}`))?.upload;
  };
  const polled = usePolled(fetchUpload, task.isRunning ? 0.5 : 3600, `${task.isRunning}`);
  const upload = task.isRunning ? polled.value : task.value ? undefined : leader?.status?.auto_backups?.upload;
  const backUp = async (): Promise<unknown> => {
    // The message stays on the page, so it says which attempt it is about.
    const failed = ({ message }: Error): never => {
      throw new Error(`The backup was not confirmed at ${clock(Date.now())}. ${sentence(message)}`);
    };
    return get('auto-backup?full', { method: 'POST' }).catch(failed).finally(onDone);
  };
  return (
    <div class="back-up-now">
      <span role="status" class={task.error && 'bad'}>
        {(task.isRunning || upload) && (
          <>
            <progress aria-label="Progress of the backup" {...(!!upload?.total_bytes && { value: upload.bytes, max: upload.total_bytes })} />{' '}
            {upload?.total_bytes ? `${bytes(upload.bytes)} of ${bytes(upload.total_bytes)}` : 'Backing up …'}
          </>
        )}
        {!!task.value && 'The backup is complete.'}
        {task.error}
      </span>
      <button type="button" class="main" aria-disabled={task.isRunning} onClick={() => task.isRunning || start(backUp)}>
        <CloudUpload /> Back up now
      </button>
    </div>
  );
}
