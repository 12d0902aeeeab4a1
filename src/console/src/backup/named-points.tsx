import { Bookmark, Trash2 } from 'lucide-preact';
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get } from '../api';
import { capitalize, dayAndClock } from '../format';
import { useTask } from '../hooks';
import type { Permissions } from '../permissions';
import { focus, restoreUrl, schemaUrl } from '../recovery-point';
import { Card, Empty, Notice } from '../ui';
import type { Store } from './backups';

interface Props {
  points: NonNullable<Store['points']>;
  permissions: Permissions;
  onChange: () => void;
}

/** Lists the named recovery points, and gives the present state a name. */
export function NamedPoints({ points, permissions: { may }, onChange }: Props): JSX.Element {
  const [removal, start] = useTask<string>();
  const remove = (name: string): void => {
    if (!confirm(`Remove the name ${name}? Its state is then deleted like any other that is older than the retention period.`)) return;
    start(() => get(`recovery-points?${new URLSearchParams({ name })}`, { method: 'DELETE' }).finally(onChange).then(() => name));
  };
  return (
    <Card title="Named recovery points" lead="A named state stays in the store until its name is removed.">
      {may('backUp') && <NameForm onDone={onChange} />}
      {!points.length && <Empty icon={Bookmark}>No state has a name yet. Name one before a migration, or for an audit.</Empty>}
      <ul class="list">
        {points.toReversed().map(({ name, time }) => (
          <li key={name}>
            <div>
              <b>{name}</b>
              <small>{dayAndClock(Date.parse(time))}</small>
            </div>
            {may('timeTravel') && (
              <>
                <a class="button" href={schemaUrl('', { at: name, time: name })}>
                  Look at it
                </a>
                <a class="button" href={restoreUrl({ at: name })}>
                  {may('restore') ? 'Roll back …' : 'Compare'}
                </a>
              </>
            )}
            {may('manageStore') && (
              <button type="button" class="icon" aria-label={`Remove the name ${name}`} disabled={removal.isRunning} onClick={() => remove(name)}>
                <Trash2 />
              </button>
            )}
          </li>
        ))}
      </ul>
      <div role="status">{removal.value && <p>The name {removal.value} is removed.</p>}</div>
      {removal.error && <Notice tone="bad">{capitalize(removal.error)}</Notice>}
    </Card>
  );
}

/** Gives a name to the base backup `at`, or else to the present state. */
export function NameForm({ at, isFocused, onDone }: { at?: string; isFocused?: boolean; onDone: () => void }): JSX.Element {
  const [typed, setTyped] = useState('');
  const [task, start] = useTask<string>();
  const state = at ? 'that state' : 'the present state';
  const send = async (): Promise<string> => {
    const name = typed.trim();
    await get(`recovery-points?${new URLSearchParams({ name, ...(at && { at }) })}`, { method: 'POST' }).finally(onDone);
    setTyped('');
    return name;
  };
  const submit = (event: Event): void => {
    event.preventDefault();
    start(send);
  };
  return (
    <form class="name-form" onSubmit={submit}>
      <input
        ref={isFocused ? focus : undefined}
        aria-label={`Name for ${state}`}
        placeholder={at ? 'last-good-state' : 'before-migration'}
        autocapitalize="off"
        value={typed}
        onInput={(event) => setTyped(event.currentTarget.value)}
      />
      <button disabled={!typed.trim() || task.isRunning}>Name {state}</button>
      <small role="status" class={task.error && 'bad'}>
        {task.isRunning && `Waiting until the store has ${state} …`}
        {task.value && `The store has ${state} as ${task.value}.`}
        {task.error && capitalize(task.error.replace(/^name: /, ''))}
      </small>
    </form>
  );
}
