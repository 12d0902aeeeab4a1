import type { Value } from './api';
import { browseUrl } from './browse/view';
import { local, plural } from './format';
import { type RecoveryPoint, restoreUrl } from './recovery-point';
import { part, requests, summary, target, type Write } from './writes';

interface Props {
  write: Write;
  onTable: (table: string) => void;
  /** Opens a time-travel query right before the write. It is missing if the user lacks the permission. */
  onTimeTravel?: (point: RecoveryPoint) => void;
  /** Whether the user may undo the write. */
  mayUndo: boolean;
}

/** A write in the list, with its buttons. */
export function Item({ write, onTable, onTimeTravel, mayUndo }: Props) {
  const { time, before, rows_changed, user, address, tables: names = [] } = write;
  const undoTarget = target(write);
  return (
    <li>
      <header>
        <time dateTime={time} title={new Date(time).toLocaleString()}>
          {local(time)}
        </time>
        <small>write {write.index}</small>
        {rows_changed !== undefined && <b>{plural(rows_changed, 'row')} changed</b>}
        {write.failed && <span class="warning">failed</span>}
        {(user || address) && <small>{[user && `by ${user}`, address && `from ${address}`].filter(Boolean).join(' ')}</small>}
        {names.map((name) => (
          <button key={name} type="button" class="chip" title={`Only writes to ${name}`} onClick={() => onTable(name)}>
            {name}
          </button>
        ))}
      </header>
      {before && undoTarget && (
        <span>
          {mayUndo && (
            <a class="button" href={restoreUrl(undoTarget)}>
              {write.requests ? `Undo all ${write.requests} requests …` : 'Undo …'}
            </a>
          )}
          {onTimeTravel && (
            <>
              <a class="button" href={browseUrl({ table: names[0] ?? '', point: { at: before, time, isBefore: true } })}>
                Browse before it
              </a>
              <button type="button" onClick={() => onTimeTravel({ at: before, time, isBefore: true })}>
                Query the database before it
              </button>
            </>
          )}
        </span>
      )}
      {!write.requests && <Sql write={write} />}
      {requests(write).map((request) => (
        <div key={request} class="request">
          <Sql write={part(write, request)} />
          {mayUndo && undoTarget && (
            <a class="button" href={restoreUrl(target(write, request)!)}>
              Undo this request …
            </a>
          )}
        </div>
      ))}
    </li>
  );
}

/** Number of characters of a long write that are shown until the user expands it. */
const PREVIEW_LENGTH = 300;

/** Shows what a write has done, in SQL if it had some. */
export function Sql({ write }: { write: Write }) {
  const { kind, statements = [], truncated } = write;
  if (kind === 'load' && statements.length) {
    return (
      <div>
        <p>{summary(write)} These are its first statements of each kind:</p>
        <pre>{statements.map(({ sql }) => sql).join('\n')}</pre>
      </div>
    );
  }
  if (['load', 'undo', 'boot', 'vacuum'].includes(kind)) return <p>{summary(write)}</p>;
  const text = statements.map(({ sql, parameters }) => sql + values(parameters)).join(';\n') + (truncated ? ' …' : '');
  if (text.length <= PREVIEW_LENGTH) return <pre>{text}</pre>;
  return (
    <details>
      <summary>
        <code>{text.slice(0, PREVIEW_LENGTH)} …</code>
      </summary>
      <pre>{text}</pre>
    </details>
  );
}

/** Formats the parameters of a statement as an SQL comment, which is shown after the statement. */
function values(parameters?: Value[] | Record<string, Value>): string {
  if (!parameters) return '';
  const text = (value: Value) => (typeof value === 'bigint' ? `${value}` : JSON.stringify(value));
  const named = Array.isArray(parameters)
    ? parameters.map(text)
    : Object.entries(parameters).map(([name, value]) => `${name} = ${text(value)}`);
  return ` /* ${named.join(', ')} */`;
}
