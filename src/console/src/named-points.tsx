import { useState } from 'preact/hooks';
import { get } from './api';
import { capitalize, local } from './format';
import { useLoaded } from './hooks';
import { restoreUrl, schemaUrl } from './recovery-point';

interface NamedPoint {
  name: string;
  /** The time of its last log entry. */
  time: string;
}

/**
 * Lets the user give the present state a name, and lists the named recovery points. `mayRestore` says whether the user
 * may compare a point with the database, and remove a name.
 */
export function NamedPoints({ mayRestore }: { mayRestore: boolean }) {
  const [name, setName] = useState('');
  const [request, setRequest] = useState<{ isRunning?: boolean; text?: string; error?: string }>({});
  const [changes, setChanges] = useState(0);
  const listed = useLoaded(({ signal }) => get<{ points: NamedPoint[] }>('recovery-points', { signal }), [changes]);
  const send = async (method: string, name: string, running: string, done: string) => {
    setRequest({ isRunning: true, text: running });
    try {
      await get(`recovery-points?${new URLSearchParams({ name })}`, { method });
      setRequest({ text: done });
      if (method === 'POST') setName('');
    } catch (error) {
      setRequest({ error: capitalize((error as Error).message.replace(/^name: /, '')) });
    }
    setChanges((count) => count + 1);
  };
  const add = (event: Event) => {
    event.preventDefault();
    send('POST', name.trim(), 'Waiting until the store has the present state …', `The store has the present state as ${name.trim()}.`);
  };
  const remove = (name: string) => {
    if (confirm(`Remove the name ${name}? Its state is then deleted like any other that is older than the retention period.`)) {
      send('DELETE', name, 'Removing the name …', `The name ${name} is removed.`);
    }
  };
  const error = request.error ?? listed.error;
  return (
    <section>
      <h2>Named recovery points</h2>
      <p>Name the present state before a migration, or for an audit. It stays in the store until somebody removes the name.</p>
      <form class="bar" onSubmit={add}>
        <label>
          Name <input placeholder="before-migration" value={name} onInput={(event) => setName(event.currentTarget.value)} />
        </label>
        <button type="submit" disabled={!name.trim() || request.isRunning}>
          Name the present state
        </button>
      </form>
      <p role="status" class={error && 'bad'}>
        {error ?? request.text}
      </p>
      <ul class="named-points">
        {listed.latest?.points.toReversed().map(({ name, time }) => (
          <li key={name} class="bar">
            <span>
              <b>{name}</b> {local(time)}
            </span>
            {mayRestore && (
              <>
                <a href={schemaUrl('', { at: name, time: name })}>Look at it</a>
                <a href={restoreUrl({ at: name })}>Restore …</a>
                <button type="button" disabled={request.isRunning} onClick={() => remove(name)}>
                  Remove the name
                </button>
              </>
            )}
          </li>
        ))}
      </ul>
    </section>
  );
}
