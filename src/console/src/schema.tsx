import { useState } from 'preact/hooks';
import { literal, query, quote, type Result, rows, run } from './api';
import { usePolled } from './hooks';
import { Converted } from './results';
import { type Order, Table } from './table';
import { TableList, type Tables } from './tables';

/** A row of `sqlite_schema`. */
interface Item {
  type: string;
  name: string;
  table: string;
  sql: string;
}

/** What is known of a table or a view. */
interface Details {
  columns: Result;
  preview: Result;
}

/** Number of rows that are shown of a table. */
const PREVIEW_ROWS = 100;

/** Shows the tables of the database. `path` is the name of the one that is open. */
export function Schema({ path }: { path: string }) {
  const [changes, setChanges] = useState(0);
  const polled = usePolled(readItems, 30, `${changes}`);
  const items = polled.value?.items ?? [];
  const open = polled.value?.tables.find((item) => item.name === path);
  return (
    <main>
      <h1>Schema</h1>
      <div class={`split${open ? ' open' : ''}`}>
        <TableList polled={polled}>
          {(item) => (
            <a href={`#/schema/${encodeURIComponent(item.name)}`} aria-current={item === open ? 'page' : undefined}>
              {item.name} {item.type === 'view' && <small>view</small>}
            </a>
          )}
        </TableList>
        {open && (
          <TableDetails
            key={`${open.name} ${changes}`}
            item={open}
            parts={items.filter((item) => item.table === open.name && item !== open)}
            onChange={() => setChanges(changes + 1)}
          />
        )}
      </div>
    </main>
  );
}

function TableDetails({ item, parts, onChange }: { item: Item; parts: Item[]; onChange: () => void }) {
  const [order, setOrder] = useState<Order>();
  const { value: details, error } = usePolled(() => readDetails(item.name, order), 30, JSON.stringify(order));
  const [count, setCount] = useState('');
  const [failure, setFailure] = useState('');
  const report = (error: Error) => setFailure(error.message);
  const drop = async ({ type, name }: Item) => {
    if (!confirm(`Drop the ${type} ${name}? Without point-in-time recovery, this can't be undone.`)) return;
    const [result] = await run([`DROP ${type.toUpperCase()} ${quote(name)}`]);
    if (result?.error) throw new Error(result.error);
    onChange();
  };
  const countRows = async () => {
    const { results } = await query([`SELECT COUNT(*) FROM ${quote(item.name)}`]);
    setCount(`${Number(rows(results[0])[0]![0]).toLocaleString('en')} rows`);
  };
  return (
    <article>
      <a class="back" href="#/schema">
        All tables
      </a>
      <h2>{item.name}</h2>
      <p class="bar">
        <button type="button" onClick={() => countRows().catch(report)}>
          Count the rows
        </button>
        <output>{count}</output>
        <button type="button" class="danger" onClick={() => drop(item).catch(report)}>
          Drop this {item.type}
        </button>
      </p>
      {(failure || error) && <p class="bad">{failure || error}</p>}
      {details && <ResultTable result={{ ...details.columns, types: undefined }} />}
      <pre>{item.sql}</pre>
      {parts.map((part) => (
        <details key={`${part.type} ${part.name}`}>
          <summary>
            {part.type} {part.name}
          </summary>
          {part.sql ? (
            <>
              <pre>{part.sql}</pre>
              <button type="button" class="danger" onClick={() => drop(part).catch(report)}>
                Drop this {part.type}
              </button>
            </>
          ) : (
            <p>SQLite created this index for a constraint of the table.</p>
          )}
        </details>
      ))}
      <h3>First {PREVIEW_ROWS} rows</h3>
      {details && <ResultTable result={details.preview} sorting={{ order, onSort: setOrder }} />}
    </article>
  );
}

function ResultTable({ result, sorting }: { result: Result; sorting?: Parameters<typeof Table>[0]['sorting'] }) {
  const { columns = [], types, values = [], error, isConverted } = result;
  if (error) return <p class="bad">{error}</p>;
  return (
    <>
      <Table columns={columns} notes={types} rows={values} sorting={sorting} />
      {isConverted && <Converted />}
    </>
  );
}

async function readItems(): Promise<Tables<Item> & { items: Item[] }> {
  const { results, isLocal } = await query([
    "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\' " +
      "OR type = 'index' ORDER BY name",
  ]);
  const items = rows(results[0]).map((row) => {
    const [type, name, table, sql] = row.map((value) => String(value ?? ''));
    return { type: type!, name: name!, table: table!, sql: sql! };
  });
  return { tables: items.filter(({ type }) => type === 'table' || type === 'view'), items, isLocal };
}

async function readDetails(name: string, order?: Order): Promise<Details> {
  const columns =
    `SELECT name, type, iif("notnull", 'yes', '') AS "not null", coalesce(dflt_value, '') AS "default", ` +
    `iif(pk, 'yes', '') AS "primary key" FROM pragma_table_xinfo(${literal(name)})`;
  const sorted = order ? ` ORDER BY ${order.column + 1}${order.isUp ? '' : ' DESC'}` : '';
  const { results } = await query([columns, `SELECT * FROM ${quote(name)}${sorted} LIMIT ${PREVIEW_ROWS}`]);
  return { columns: results[0]!, preview: results[1]! };
}
