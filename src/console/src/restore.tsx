import type { ComponentChildren } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { get, type Tell, type Value } from './api';
import { plural } from './format';
import { useEffectEvent } from './hooks';
import { local, wayTo } from './moment';
import { plain, Table } from './table';
import { Sql } from './write';
import type { Write } from './writes';

/** How many rows of a table a restore changes. */
interface Counts {
  name: string;
  /** Rows that come back. */
  added: number;
  removed: number;
  changed: number;
  /** Rows that stay as they are now, because somebody has changed them since, or has used their key for another row. */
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
  /** A file has none. */
  time: string | null;
  seconds: number;
  schema: { type: string; name: string; change: Change }[];
  tables: (Counts & { columns: string[]; samples: Sample[] })[];
}

/** What a restore has changed. */
interface Restored {
  tables: Counts[];
  /** The path of the request that takes it back, if it has changed something. */
  undo?: string;
}

type Change = 'added' | 'removed' | 'changed';

/** What happens to a row or a table: before the restore, and after it. */
const WORDS: Record<Change | 'kept', [string, string]> = {
  added: ['will come back', 'came back'],
  removed: ['will be removed', 'removed'],
  changed: ['will change back', 'changed back'],
  kept: ['will be left out, because of later changes', 'left out, because of later changes'],
};

type State =
  | { is: 'busy'; progress: string }
  | { is: 'failed'; error: string }
  | { is: 'compared'; comparison: Comparison }
  | { is: 'done'; restored: Restored };

interface Props {
  /** What to take back, as a query string of `/db/restore`. */
  target: string;
  /** The write that is taken back, if it is known. */
  write?: Write;
}

/** Shows what a restore would change, does it, and offers to undo it. */
export function Restore({ target, write }: Props) {
  const [state, setState] = useState<State>({ is: 'busy', progress: '' });
  const [left] = useState(() => new AbortController());
  const run = async (work: (tell: Tell) => Promise<State>) => {
    setState({ is: 'busy', progress: '' });
    const failed = ({ message }: Error): State => ({ is: 'failed', error: message });
    setState(await work((progress) => setState({ is: 'busy', progress })).catch(failed));
  };
  const compare = () =>
    run(async (tell) => ({ is: 'compared', comparison: await get(`db/compare?${target}`, { signal: left.signal }, tell) }));
  const restore = (path: string) =>
    run(async (tell) => ({ is: 'done', restored: await get(path.replace(/^\//, ''), { method: 'POST' }, tell) }));
  const undo = (path: string) => {
    // The whole database would go back, with what others have written in the meantime.
    const at = new URLSearchParams(path.replace(/.*\?/, '')).get('at');
    if (at) location.hash = wayTo({ at });
    else restore(path);
  };
  const begin = useEffectEvent(compare);
  useEffect(() => {
    begin();
    return () => left.abort();
  }, [left]);
  return (
    <>
      <p>
        <a href="#/past">All writes</a>
      </p>
      {write && <Sql write={write} />}
      <div role="status">
        {state.is === 'busy' && (
          <p>
            <progress aria-label="Progress" /> {state.progress || 'Looking at the database as it was …'}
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
                <a class="button" href={wayTo({ at: write.before })}>
                  Go back to the moment before it …
                </a>
              )}
            </p>
          </>
        )}
        {state.is === 'done' && <Done restored={state.restored} onUndo={undo} />}
      </div>
      {state.is === 'compared' && <Choice target={target} comparison={state.comparison} onRestore={restore} />}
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
            <a href={`#/schema/${encodeURIComponent(table.name)}`}>{table.name}</a>: {sum(table, 1)}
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

interface ChoiceProps {
  target: string;
  comparison: Comparison;
  onRestore: (path: string) => void;
}

/** Shows the comparison, and asks what to take back. */
function Choice({ target, comparison, onRestore }: ChoiceProps) {
  const { time, seconds } = comparison;
  const query = new URLSearchParams(target);
  const isMoment = query.has('at');
  const changes = ({ added, removed, changed }: Counts) => added + removed + changed > 0;
  const isInSchema = (table: Counts) => comparison.schema.some(({ name }) => name === table.name);
  const tables = comparison.tables.filter((table) => changes(table) || table.kept || isInSchema(table));
  // At first nothing is chosen: a moment takes back whole tables, with everything that others have written since.
  const [names, setNames] = useState<string[]>([]);
  const [isWhole, setWhole] = useState(false);
  const [typed, setTyped] = useState('');
  const chosen = isMoment && !isWhole ? tables.filter(({ name }) => names.includes(name)) : tables;
  const schema = comparison.schema.filter(({ name }) => !isMoment || isWhole || names.includes(name));
  const isNothing = !comparison.schema.length && !tables.length;
  if (isMoment && !isWhole) for (const { name } of chosen) query.append('table', name);
  const isChosen = isMoment ? isWhole || chosen.length > 0 : !isNothing;
  const word = !isMoment ? '' : isWhole ? 'database' : chosen.length === 1 ? chosen[0]!.name : `${chosen.length} tables`;
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        onRestore(`db/restore?${query}`);
      }}
    >
      {isNothing && <p>There is nothing to take back: everything is as it was.</p>}
      {schema.map(({ type, name, change }) => (
        <p key={`${type} ${name} ${change}`}>
          The {type} <b>{name}</b> {WORDS[change][0]}.
        </p>
      ))}
      <ul class="plain">
        {tables.map((table) => (
          <li key={table.name}>
            {isMoment ? (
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
            : {sum(table, 0)}
          </li>
        ))}
        {isMoment && (
          <li>
            <label>
              <input type="checkbox" checked={isWhole} onChange={() => setWhole(!isWhole)} /> The whole database, also its indexes,
              views and triggers
            </label>
          </li>
        )}
      </ul>
      {isMoment && !isNothing && !isChosen && <p>Choose what to take back.</p>}
      {word && isChosen && (
        <p class="warning">
          <label>
            {isWhole ? 'The whole database' : 'What you have chosen'} will be as it {time ? `was at ${local(time)}` : 'is in the file'}. What
            others have written there since is lost. Type <b>{word}</b> to confirm this:{' '}
            <input required autocapitalize="off" value={typed} onInput={(event) => setTyped(event.currentTarget.value)} />
          </label>
        </p>
      )}
      <p class="bar">
        <button class="main" disabled={!isChosen || typed.trim().toLowerCase() !== word.toLowerCase()}>
          Take it back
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
function sum(table: Counts, tense: 0 | 1): string {
  const changes = (Object.keys(WORDS) as (keyof typeof WORDS)[]).filter((change) => table[change]);
  const parts = changes.map((change) => `${plural(table[change], 'row')} ${WORDS[change][tense]}`);
  return parts.length ? `${parts.join('. ')}.` : 'no row has changed.';
}

function Samples({ name, columns, samples }: { name: string; columns: string[]; samples: Sample[] }) {
  if (!samples.length) return null;
  const rows = samples.map(({ change, row }) => [WORDS[change][0], ...row]);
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
