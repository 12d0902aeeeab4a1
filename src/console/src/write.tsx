import type { Value } from './api';
import { bytes, plural } from './format';
import { local, type View, wayTo } from './moment';
import { target, type Write } from './writes';

interface Props {
  write: Write;
  onTable: (table: string) => void;
  /** Shows the database as it was before it. It is missing if the user may not see that. */
  onLook?: (view: View) => void;
  /** Whether the user may take it back. */
  isOffered: boolean;
}

/** A write in the list, with its buttons. */
export function Item({ write, onTable, onLook, isOffered }: Props) {
  const { time, before, rows_changed, user, address, tables: names = [] } = write;
  const wayBack = target(write);
  return (
    <li>
      <header>
        <time dateTime={time} title={new Date(time).toLocaleString()}>
          {local(time)}
        </time>
        {rows_changed !== undefined && <b>{plural(rows_changed, 'row')} changed</b>}
        {write.failed && <span class="warning">failed</span>}
        {(user || address) && <small>{[user && `by ${user}`, address && `from ${address}`].filter(Boolean).join(' ')}</small>}
        {names.map((name) => (
          <button key={name} type="button" title={`Only writes to ${name}`} onClick={() => onTable(name)}>
            {name}
          </button>
        ))}
      </header>
      {before && wayBack && (
        <span>
          {isOffered && (
            <a class="button" href={wayTo(wayBack)}>
              Take it back …
            </a>
          )}
          {onLook && (
            <button type="button" onClick={() => onLook({ moment: { at: before, time, isBefore: true }, table: names[0] })}>
              Look at the database before it
            </button>
          )}
        </span>
      )}
      <Sql write={write} />
    </li>
  );
}

/** Number of characters that are shown of a long write at first. */
const SHORT = 300;

/** Shows what a write has done, in SQL if it had some. */
export function Sql({ write }: { write: Write }) {
  const { kind, statements = [], truncated } = write;
  if (kind === 'load') return <p>A file was loaded{write.bytes ? `, with ${bytes(write.bytes)}` : ''}.</p>;
  if (kind === 'boot') return <p>A file has replaced the whole database.</p>;
  if (kind === 'vacuum') return <p>VACUUM has made the file smaller. No row has changed.</p>;
  const text = statements.map(({ sql, parameters }) => sql + values(parameters)).join(';\n') + (truncated ? ' …' : '');
  if (text.length <= SHORT) return <pre>{text}</pre>;
  return (
    <details>
      <summary>
        <code>{text.slice(0, SHORT)} …</code>
      </summary>
      <pre>{text}</pre>
    </details>
  );
}

/** Lists the parameters of a statement behind it, in a comment. */
function values(parameters?: Value[] | Record<string, Value>): string {
  if (!parameters) return '';
  const text = (value: Value) => (typeof value === 'bigint' ? `${value}` : JSON.stringify(value));
  const named = Array.isArray(parameters)
    ? parameters.map(text)
    : Object.entries(parameters).map(([name, value]) => `${name} = ${text(value)}`);
  return ` /* ${named.join(', ')} */`;
}
