import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get } from '../api';
import { local, sentence } from '../format';
import { useTask } from '../hooks';
import type { Permissions } from '../permissions';
import { Card, Notice } from '../ui';

interface Promoted {
  /** No write from before this time is missing. */
  current_at: string;
  /** The reasons for a refusal that `force` has overruled. */
  warnings: string[];
}

interface Props {
  /** The outcome of a promotion stays visible after the node has ceased to be a standby. */
  isStandby: boolean;
  permissions: Permissions;
  onDone: () => void;
}

/** Makes a standby production, after a dry run and a confirmation. */
export function PromoteStandby({ isStandby, permissions, onDone }: Props): JSX.Element | null {
  const [isForced, setForced] = useState(false);
  const [task, start] = useTask<Promoted | undefined>();
  const send = async (options: string): Promise<Promoted> =>
    (await get<{ standby: Promoted }>(`auto-backup?promote${isForced ? '&force' : ''}${options}`, { method: 'POST' })).standby;
  const promote = async (): Promise<Promoted | undefined> => {
    const { warnings } = await send('&dry_run');
    const question = 'This standby will stop following, and take the place of production. Promote it?';
    return confirm([...warnings.map(sentence), question].join('\n\n')) ? send('').finally(onDone) : undefined;
  };
  if (task.value) {
    return (
      <div role="status">
        <Notice tone="good">
          This node is now production, with all writes until {local(task.value.current_at)}. Point the application at it, and keep clients
          away from the former production.
          {task.value.warnings.map((warning) => (
            <p key={warning}>{sentence(`you overruled this warning: ${warning}`)}</p>
          ))}
        </Notice>
      </div>
    );
  }
  if (!isStandby && !task.isRunning) return null;
  const lacks = permissions.lacks('manageStore');
  return (
    <Card
      title="Take over from production"
      lead="A promoted standby reads the rest of the log archive, and then takes writes. It lacks what production hasn't uploaded."
    >
      {lacks && <Notice tone="neutral">To promote this standby, your user needs {lacks}.</Notice>}
      {task.error && <Notice tone="bad">{sentence(task.error)}</Notice>}
      {permissions.may('manageStore') && (
        <p class="bar">
          <button type="button" class="main" disabled={task.isRunning} onClick={() => start(promote)}>
            {task.isRunning ? 'Promoting …' : 'Promote this standby …'}
          </button>
          <label>
            <input type="checkbox" checked={isForced} onChange={() => setForced(!isForced)} /> Force it: I know that production is gone
          </label>
        </p>
      )}
    </Card>
  );
}
