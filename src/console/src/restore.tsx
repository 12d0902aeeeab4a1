import type { ComponentChildren } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { get, type OnProgress, type Value } from './api';
import { browseUrl } from './browse/view';
import { local, plural } from './format';
import { useEffectEvent } from './hooks';
import { restoreUrl } from './recovery-point';
import { plain, Table } from './table';
import { Notice } from './ui';
import { Sql } from './write';
import { describeWrites, type Write } from './writes';

/** How many rows of a table a restore changes. */
interface Counts {
  name: string;
  /** Rows that are inserted again. */
  added: number;
  removed: number;
  changed: number;
  /** Rows that stay as they are. */
  kept: number;
  columns?: string[];
  /** The first few of the `kept` rows. */
  kept_rows?: Sample[];
}

/** A row that a restore changes. For a `changed` row, `now` holds the values that have replaced `row`. */
interface Sample {
  change: Change;
  row: Value[];
  now?: Value[];
  /** If the row can't be restored, the reason. */
  reason?: string;
}

interface SchemaChange {
  type: string;
  name: string;
  change: Change;
}

/** Schema changes that can't be reverted. */
interface KeptSchema {
  reason: string;
  changes: SchemaChange[];
}

/** What a restore would change. */
interface Comparison {
  /** The time of the recovery point. A file has none. */
  time: string | null;
  seconds: number;
  /** Why nothing can be restored. */
  refusal?: string;
  kept_schema?: KeptSchema;
  schema: SchemaChange[];
  tables: (Counts & { columns: string[]; samples: Sample[] })[];
}

/** What a restore has changed. */
interface Restored {
  schema?: SchemaChange[];
  kept_schema?: KeptSchema;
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
  kept: ["can't go back", "couldn't go back"],
};

type RestoreState =
  | { is: 'busy'; progress: string }
  | { is: 'failed'; error: string; tried?: string }
  | { is: 'compared'; comparison: Comparison }
  | { is: 'done'; restored: Restored };

interface Props {
  /** What to undo or restore, as a query string of `/db/restore`. */
  target: string;
  /** The write to undo, if it is known. */
  write?: Write;
  /** Without this, the user only sees the comparison. */
  mayRestore: boolean;
}

/** Shows what a restore would change, does it, and offers to undo it. */
export function Restore({ target, write, mayRestore }: Props) {
  const [state, setState] = useState<RestoreState>({ is: 'busy', progress: '' });
  const [onLeave] = useState(() => new AbortController());
  const run = async (work: (onProgress: OnProgress) => Promise<RestoreState>, tried?: string) => {
    setState({ is: 'busy', progress: '' });
    const failed = ({ message }: Error): RestoreState => ({ is: 'failed', error: withoutWayOut(message), tried });
    setState(await work((progress) => setState({ is: 'busy', progress })).catch(failed));
  };
  const compare = () =>
    run(async (onProgress) => ({ is: 'compared', comparison: await get(`db/compare?${target}`, { signal: onLeave.signal }, onProgress) }));
  const restore = (query: string, leavesConflicts = false) =>
    run(async (onProgress) => {
      const rule = leavesConflicts ? '&partial' : '&complete';
      return { is: 'done', restored: await get(`db/restore?${query}${rule}`, { method: 'POST' }, onProgress) };
    }, query);
  const undo = (path: string) => {
    // Restoring a recovery point discards later writes, so it needs a preview and a confirmation.
    const query = path.replace(/.*\?/, '');
    const at = new URLSearchParams(query).get('at');
    if (at) location.hash = restoreUrl({ at });
    else restore(query);
  };
  const point = new URLSearchParams(target).get('at');
  const begin = useEffectEvent(compare);
  useEffect(() => {
    begin();
    return () => onLeave.abort();
  }, [onLeave]);
  return (
    <div class="card restore">
      <p class="bar back">
        <a href="#/past">All writes</a>
        <a href="#/backup">The timeline</a>
      </p>
      {target.startsWith('write=') && <h2>{describeWrites(new URLSearchParams(target))}</h2>}
      {write && <Sql write={write} />}
      {point && <h2>{describePoint(point, state.is === 'compared' ? state.comparison.time : null)}</h2>}
      <div role="status">
        {state.is === 'busy' && (
          <p>
            <progress aria-label="Progress" /> {state.progress || 'Comparing with the recovery point …'}
          </p>
        )}
        {state.is === 'failed' && (
          <>
            <Notice tone="bad">{state.error}</Notice>
            <p class="bar">
              <button type="button" onClick={compare}>
                Compare again
              </button>
              {state.tried && state.tried !== target && !state.tried.includes('beside=') && (
                <a class="button" href={restoreUrl(state.tried)}>
                  See what is in the way
                </a>
              )}
              {write?.before && (
                <a class="button" href={restoreUrl({ at: write.before })}>
                  Roll back to the point before it …
                </a>
              )}
            </p>
          </>
        )}
        {state.is === 'done' && <Done restored={state.restored} onUndo={undo} />}
      </div>
      {state.is === 'compared' && (
        <>
          <RestoreForm target={target} comparison={state.comparison} mayRestore={mayRestore} onRestore={restore} />
          {mayRestore && <Beside target={target} comparison={state.comparison} onRestore={restore} />}
          {state.comparison.tables.map(({ name, columns, samples }) => (
            <Samples key={name} title={`Some rows of ${name}`} columns={columns} samples={samples} />
          ))}
        </>
      )}
    </div>
  );
}

/** Names a recovery point by its own name or time, or else by the `time` that a comparison has found. */
function describePoint(at: string, time: string | null): string {
  const name = at.includes('/') ? time : at;
  return name ? `Back to ${local(name)}` : 'Back to an earlier state';
}

/**
 * Removes the advice about API parameters from the node's error message, because this page has a form for those
 * parameters.
 */
const withoutWayOut = (refusal: string) => refusal.replace(/(; \/db\/compare shows.*)?\. Any table can still be restored.*/, '.');

function Done({ restored, onUndo }: { restored: Restored; onUndo: (path: string) => void }) {
  const { schema = [], kept_schema: keptSchema, tables, undo } = restored;
  const isPartial = !!keptSchema || tables.some(({ kept }) => kept);
  return (
    <>
      {!undo ? <h2>Nothing has changed</h2> : isPartial ? <h2 class="warning">Done in part</h2> : <h2 class="good">Done</h2>}
      <SchemaChanges schema={schema} tense={1} />
      <ul>
        {tables.map((table) => (
          <li key={table.name}>
            <a href={browseUrl({ table: table.name })}>{table.name}</a>: {summary(table, 1)}
          </li>
        ))}
      </ul>
      {undo && (
        <button type="button" onClick={() => onUndo(undo)}>
          Undo this
        </button>
      )}
      {keptSchema && <SchemaStays {...keptSchema} />}
      <KeptRows tables={tables} />
    </>
  );
}

interface FormProps {
  target: string;
  comparison: Comparison;
  /** The restore is all or nothing, unless `leavesConflicts` is set. */
  onRestore: (query: string, leavesConflicts?: boolean) => void;
}

/** Shows the comparison, and asks what to restore. */
function RestoreForm({ target, comparison, mayRestore, onRestore }: FormProps & { mayRestore: boolean }) {
  const { time, seconds, refusal, kept_schema: keptSchema } = comparison;
  const query = new URLSearchParams(target);
  const isPoint = mayRestore && query.has('at') && !query.has('table');
  const changes = ({ added, removed, changed }: Counts) => added + removed + changed > 0;
  const isInSchema = (table: Counts) => comparison.schema.some(({ name }) => name === table.name);
  const tables: Counts[] = comparison.tables.filter((table) => changes(table) || table.kept || isInSchema(table));
  const kept = tables.reduce((sum, table) => sum + table.kept, 0);
  const [acceptsPart, setAcceptsPart] = useState(false);
  // Nothing is preselected, because restoring a table discards all later writes to it.
  const [names, setNames] = useState<string[]>([]);
  const [isWhole, setWhole] = useState(false);
  const [typed, setTyped] = useState('');
  const chosen = isPoint && !isWhole ? tables.filter(({ name }) => names.includes(name)) : tables;
  const schema = comparison.schema.filter(({ name }) => !isPoint || isWhole || names.includes(name));
  const isNothing = !comparison.schema.length && !tables.length;
  if (isPoint && !isWhole) for (const { name } of chosen) query.append('table', name);
  const isPossible = !refusal && (comparison.schema.length > 0 || tables.some(changes));
  const isChosen = isPoint ? isWhole || chosen.length > 0 : isPossible && ((!kept && !keptSchema) || acceptsPart);
  const confirmation = !query.has('at') ? '' : isWhole ? 'database' : chosen.length === 1 ? chosen[0]!.name : `${chosen.length} tables`;
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        onRestore(query.toString(), acceptsPart);
      }}
    >
      {refusal && <Notice tone="bad">This can't be undone: {withoutWayOut(refusal)}</Notice>}
      {isNothing && !refusal && <p>There is nothing to change: no data differs.</p>}
      {!refusal && <SchemaChanges schema={schema} tense={0} />}
      <ul class="changes" hidden={!!refusal}>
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
            : {summary(table, 0)}{' '}
            {query.has('write') && tables.length > 1 && (
              <a href={restoreUrl(new URLSearchParams({ write: query.get('write')!, table: table.name }).toString())}>Only this table …</a>
            )}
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
      {isPoint && !isNothing && !isChosen && <p>Choose what to roll back.</p>}
      {keptSchema && <SchemaStays {...keptSchema} />}
      <KeptRows tables={tables} />
      {mayRestore && isPossible && (query.has('write') || kept > 0 || keptSchema) && (
        <p class={kept || keptSchema ? 'warning' : undefined}>
          <label>
            <input type="checkbox" checked={acceptsPart} onChange={() => setAcceptsPart(!acceptsPart)} /> {leaving(kept, !!keptSchema)}
          </label>
        </p>
      )}
      {mayRestore && confirmation && isChosen && (
        <Notice tone="warning">
          <label>
            {isWhole ? 'The whole database' : 'Your selection'} will be as it {time ? `was at ${local(time)}` : 'is in the file'}. Later
            writes to it will be lost. Type <b>{confirmation}</b> to confirm this:{' '}
            <input required autocapitalize="off" value={typed} onInput={(event) => setTyped(event.currentTarget.value)} />
          </label>
        </Notice>
      )}
      <p class="bar" hidden={!mayRestore}>
        <button class="main" disabled={!isChosen || typed.trim().toLowerCase() !== confirmation.toLowerCase()}>
          {query.has('at') ? 'Roll back' : 'Undo the write'}
        </button>
        {isChosen && <small>This takes about {plural(Math.max(1, Math.round(seconds)), 'second')}, and can be undone.</small>}
      </p>
    </form>
  );
}

/**
 * Returns the label of the checkbox that accepts a partial restore, which skips values that have changed since. That
 * includes values that other clients change after the comparison.
 */
function leaving(kept: number, hasKeptSchema: boolean): string {
  if (!kept && !hasKeptSchema) return 'If values change meanwhile, leave them and undo the rest.';
  const what = !kept ? 'the schema as it is' : kept === 1 ? 'this row as it is' : `these ${plural(kept, 'row')} as they are`;
  return `Leave ${what}, and undo the rest. Values that change meanwhile stay too.`;
}

function SchemaStays({ reason, changes }: KeptSchema) {
  return (
    <Notice tone="warning">
      The schema can't go back, because {reason}. It stays as it is for: {changes.map(({ type, name }) => `${type} ${name}`).join(', ')}.
    </Notice>
  );
}

/** Offers to copy the old contents of a table into a new table. Later writes can't conflict with such a copy. */
function Beside({ target, comparison: { schema, kept_schema: keptSchema, tables, refusal }, onRestore }: FormProps) {
  const changed = [...schema, ...(keptSchema?.changes ?? [])].filter(({ type }) => type === 'table');
  const isNew = (table: string) => changed.some(({ name, change }) => name === table && change === 'removed');
  const names = [...new Set([...tables, ...changed].map(({ name }) => name))].filter((name) => !isNew(name));
  const [table = '', setTable] = useState(names[0]);
  const [typed, setTyped] = useState<string>();
  if (!names.length) return null;
  const name = typed ?? `${table}_before`;
  const query = new URLSearchParams(target);
  query.set('table', table);
  query.set('beside', name);
  return (
    <details open={!!refusal || !!keptSchema || tables.some(({ kept }) => kept)}>
      <summary>Restore a table beside the present one</summary>
      <form
        class="bar"
        onSubmit={(event) => {
          event.preventDefault();
          onRestore(query.toString());
        }}
      >
        <label>
          Copy{' '}
          <select value={table} onChange={(event) => setTable(event.currentTarget.value)}>
            {names.map((name) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        </label>
        <label>
          as it was to the new table <input required value={name} onInput={(event) => setTyped(event.currentTarget.value)} />
        </label>
        <button>Copy the table</button>
      </form>
    </details>
  );
}

function SchemaChanges({ schema, tense }: { schema: SchemaChange[]; tense: 0 | 1 }) {
  return schema.map(({ type, name, change }) => (
    <p key={`${type} ${name} ${change}`}>
      The {type} <b>{name}</b> {tense && change === 'removed' ? 'was removed' : CHANGE_TEXTS[change][tense]}.
    </p>
  ));
}

function KeptRows({ tables }: { tables: Counts[] }) {
  return tables.map(({ name, kept, columns = [], kept_rows: rows = [] }) => {
    const which = rows.length < kept ? `The first ${plural(rows.length, 'row')}` : 'Rows';
    return <Samples key={name} title={`${which} of ${name} that can't go back`} columns={columns} samples={rows} />;
  });
}

/** Describes how many rows of a table change. `tense` is 0 before the restore, and 1 after it. */
function summary(table: Counts, tense: 0 | 1): string {
  const changes = (Object.keys(CHANGE_TEXTS) as (keyof typeof CHANGE_TEXTS)[]).filter((change) => table[change]);
  const parts = changes.map((change) => `${plural(table[change], 'row')} ${CHANGE_TEXTS[change][tense]}`);
  return parts.length ? `${parts.join('. ')}.` : 'no row has changed.';
}

function Samples({ title, columns, samples }: { title: string; columns: string[]; samples: Sample[] }) {
  if (!samples.length) return null;
  const rows = samples.map(({ change, row, reason }) => [reason ?? CHANGE_TEXTS[change][0], ...row]);
  const show = (value: Value, column: number, row: Value[]): ComponentChildren => {
    const { change, now, reason } = samples[rows.indexOf(row)]!;
    if (!column) return <span class={reason ? 'warning' : `change ${change}`}>{value}</span>;
    const other = now?.[column - 1];
    if (other === undefined || other === value) return plain(value);
    return reason ? (
      <>
        {plain(other)} <small>(was {plain(value)})</small>
      </>
    ) : (
      <>
        <del>{plain(other)}</del> {plain(value)}
      </>
    );
  };
  return (
    <>
      <h3>{title}</h3>
      <Table columns={['What happens', ...columns]} rows={rows} show={show} />
    </>
  );
}
