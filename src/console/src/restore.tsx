import type { ComponentChildren } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { get, type OnProgress, type Value } from './api';
import { plural } from './format';
import { useEffectEvent } from './hooks';
import { local, restoreUrl } from './recovery-point';
import { plain, Table } from './table';
import { Sql } from './write';
import type { Write } from './writes';

/** How many rows of a table a restore changes. */
interface Counts {
  name: string;
  /** Rows that are inserted again. */
  added: number;
  removed: number;
  changed: number;
  /** Rows that are skipped, because a later write has changed them or reused their key. */
  kept: number;
}

/** A row that a restore changes. If it is `changed`, `now` is what it was replaced with. */
interface Sample {
  change: Change;
  row: Value[];
  now?: Value[];
}

/** What a restore would change. */
interface Comparison {
  /** The time of the recovery point. A file has none. */
  time: string | null;
  seconds: number;
  schema: { type: string; name: string; change: Change }[];
  tables: (Counts & { columns: string[]; samples: Sample[] })[];
}

/** What a restore has changed. */
interface Restored {
  tables: Counts[];
  /** The path of the request that undoes the restore, if it has changed something. */
  undo?: string;
}

type Change = 'added' | 'removed' | 'changed';

/** Describes a change, before the restore and after it. */
const CHANGE_TEXTS: Record<Change | 'kept', [string, string]> = {
  added: ['will come back', 'came back'],
  removed: ['will be removed', 'removed'],
  changed: ['will change back', 'changed back'],
  kept: ['will be skipped, because of later writes', 'skipped, because of later writes'],
};

type RestoreState =
  | { is: 'busy'; progress: string }
  | { is: 'failed'; error: string }
  | { is: 'compared'; comparison: Comparison }
  | { is: 'done'; restored: Restored };

interface Props {
  /** What to undo or restore, as a query string of `/db/restore`. */
  target: string;
  /** The write to undo, if it is known. */
  write?: Write;
}

/** Shows what a restore would change, does it, and offers to undo it. */
export function Restore({ target, write }: Props) {
  const [state, setState] = useState<RestoreState>({ is: 'busy', progress: '' });
  const [onLeave] = useState(() => new AbortController());
  const run = async (work: (onProgress: OnProgress) => Promise<RestoreState>) => {
    setState({ is: 'busy', progress: '' });
    const failed = ({ message }: Error): RestoreState => ({ is: 'failed', error: message });
    setState(await work((progress) => setState({ is: 'busy', progress })).catch(failed));
  };
  const compare = () =>
    run(async (onProgress) => ({ is: 'compared', comparison: await get(`db/compare?${target}`, { signal: onLeave.signal }, onProgress) }));
  const restore = (path: string) =>
    run(async (onProgress) => ({ is: 'done', restored: await get(path.replace(/^\//, ''), { method: 'POST' }, onProgress) }));
  const undo = (path: string) => {
    // Restoring a recovery point discards later writes, so it needs a preview and a confirmation.
    const at = new URLSearchParams(path.replace(/.*\?/, '')).get('at');
    if (at) location.hash = restoreUrl({ at });
    else restore(path);
  };
  const begin = useEffectEvent(compare);
  useEffect(() => {
    begin();
    return () => onLeave.abort();
  }, [onLeave]);
  return (
    <>
      <p>
        <a href="#/past">All writes</a>
      </p>
      {write && <Sql write={write} />}
      <div role="status">
        {state.is === 'busy' && (
          <p>
            <progress aria-label="Progress" /> {state.progress || 'Comparing with the recovery point …'}
          </p>
        )}
        {state.is === 'failed' && (
          <>
            <p class="bad">{state.error}</p>
            <p class="bar">
              <button type="button" onClick={compare}>
                Compare again
              </button>
              {write?.before && (
                <a class="button" href={restoreUrl({ at: write.before })}>
                  Restore to the point before it …
                </a>
              )}
            </p>
          </>
        )}
        {state.is === 'done' && <Done restored={state.restored} onUndo={undo} />}
      </div>
      {state.is === 'compared' && <RestoreForm target={target} comparison={state.comparison} onRestore={restore} />}
    </>
  );
}

function Done({ restored: { tables, undo }, onUndo }: { restored: Restored; onUndo: (path: string) => void }) {
  return (
    <>
      {undo ? <h2 class="good">Done</h2> : <h2>Nothing has changed</h2>}
      <ul>
        {tables.map((table) => (
          <li key={table.name}>
            <a href={`#/schema/${encodeURIComponent(table.name)}`}>{table.name}</a>: {summary(table, 1)}
          </li>
        ))}
      </ul>
      {undo && (
        <button type="button" onClick={() => onUndo(undo)}>
          Undo this
        </button>
      )}
    </>
  );
}

interface FormProps {
  target: string;
  comparison: Comparison;
  onRestore: (path: string) => void;
}

/** Shows the comparison, and asks what to restore. */
function RestoreForm({ target, comparison, onRestore }: FormProps) {
  const { time, seconds } = comparison;
  const query = new URLSearchParams(target);
  const isPoint = query.has('at');
  const changes = ({ added, removed, changed }: Counts) => added + removed + changed > 0;
  const isInSchema = (table: Counts) => comparison.schema.some(({ name }) => name === table.name);
  const tables = comparison.tables.filter((table) => changes(table) || table.kept || isInSchema(table));
  // Nothing is preselected, because restoring a table discards all later writes to it.
  const [names, setNames] = useState<string[]>([]);
  const [isWhole, setWhole] = useState(false);
  const [typed, setTyped] = useState('');
  const chosen = isPoint && !isWhole ? tables.filter(({ name }) => names.includes(name)) : tables;
  const schema = comparison.schema.filter(({ name }) => !isPoint || isWhole || names.includes(name));
  const isNothing = !comparison.schema.length && !tables.length;
  if (isPoint && !isWhole) for (const { name } of chosen) query.append('table', name);
  const isChosen = isPoint ? isWhole || chosen.length > 0 : !isNothing;
  const confirmation = !isPoint ? '' : isWhole ? 'database' : chosen.length === 1 ? chosen[0]!.name : `${chosen.length} tables`;
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        onRestore(`db/restore?${query}`);
      }}
    >
      {isNothing && <p>There is nothing to restore: no data differs.</p>}
      {schema.map(({ type, name, change }) => (
        <p key={`${type} ${name} ${change}`}>
          The {type} <b>{name}</b> {CHANGE_TEXTS[change][0]}.
        </p>
      ))}
      <ul class="plain">
        {tables.map((table) => (
          <li key={table.name}>
            {isPoint ? (
              <label>
                <input
                  type="checkbox"
                  disabled={isWhole}
                  checked={chosen.includes(table)}
                  onChange={({ currentTarget: { checked } }) =>
                    setNames(checked ? [...names, table.name] : names.filter((name) => name !== table.name))
                  }
                />{' '}
                <b>{table.name}</b>
              </label>
            ) : (
              <b>{table.name}</b>
            )}
            : {summary(table, 0)}
          </li>
        ))}
        {isPoint && (
          <li>
            <label>
              <input type="checkbox" checked={isWhole} onChange={() => setWhole(!isWhole)} /> The whole database, also its indexes,
              views and triggers
            </label>
          </li>
        )}
      </ul>
      {isPoint && !isNothing && !isChosen && <p>Choose what to restore.</p>}
      {confirmation && isChosen && (
        <p class="warning">
          <label>
            {isWhole ? 'The whole database' : 'Your selection'} will be as it {time ? `was at ${local(time)}` : 'is in the file'}. Later
            writes to it will be lost. Type <b>{confirmation}</b> to confirm this:{' '}
            <input required autocapitalize="off" value={typed} onInput={(event) => setTyped(event.currentTarget.value)} />
          </label>
        </p>
      )}
      <p class="bar">
        <button class="main" disabled={!isChosen || typed.trim().toLowerCase() !== confirmation.toLowerCase()}>
          {isPoint ? 'Restore' : 'Undo the write'}
        </button>
        {isChosen && <small>This takes about {plural(Math.max(1, Math.round(seconds)), 'second')}, and can be undone.</small>}
      </p>
      {tables.map(({ name, columns, samples }) => (
        <Samples key={name} name={name} columns={columns} samples={samples} />
      ))}
    </form>
  );
}

/** Says how many rows of a table change. `tense` is 0 before it, and 1 after. */
function summary(table: Counts, tense: 0 | 1): string {
  const changes = (Object.keys(CHANGE_TEXTS) as (keyof typeof CHANGE_TEXTS)[]).filter((change) => table[change]);
  const parts = changes.map((change) => `${plural(table[change], 'row')} ${CHANGE_TEXTS[change][tense]}`);
  return parts.length ? `${parts.join('. ')}.` : 'no row has changed.';
}

function Samples({ name, columns, samples }: { name: string; columns: string[]; samples: Sample[] }) {
  if (!samples.length) return null;
  const rows = samples.map(({ change, row }) => [CHANGE_TEXTS[change][0], ...row]);
  const show = (value: Value, column: number, row: Value[]): ComponentChildren => {
    const { change, now } = samples[rows.indexOf(row)]!;
    if (!column) return <span class={`change ${change}`}>{value}</span>;
    const other = now?.[column - 1];
    return other === undefined || other === value ? (
      plain(value)
    ) : (
      <>
        <del>{plain(other)}</del> {plain(value)}
      </>
    );
  };
  return (
    <>
      <h3>Some rows of {name}</h3>
      <Table columns={['', ...columns]} rows={rows} show={show} />
    </>
  );
}
