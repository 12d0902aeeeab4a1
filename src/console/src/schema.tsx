import { useState } from 'preact/hooks';
import { literal, query, quote, rows, run, type Source, type Value } from './api';
import { browseUrl } from './browse/view';
import { readCatalog } from './catalog';
import { DatabasePage } from './database-page';
import { useLoaded } from './hooks';
import { forgetMeasurements } from './measure';
import { Overview } from './overview';
import { pointOf, type RecoveryPoint, schemaUrl } from './recovery-point';
import { go, type Route } from './route';
import { Table } from './table';
import { StaleWarning } from './tables';
import { Loading, Notice } from './ui';

/** A row of `sqlite_schema`. */
interface Item {
  type: string;
  name: string;
  sql: string;
}

interface Definition {
  table: Item;
  /** The table's indexes and triggers. */
  parts: Item[];
  columns: Value[][];
  /** Why the columns are unknown. A broken view can still be dropped. */
  error?: string;
}

const COLUMNS = ['name', 'type', 'not null', 'default', 'primary key'];

/** Shows all tables of the database, or the definition of the one that the route names. */
export function Schema({ route, mayTimeTravel }: { route: Route; mayTimeTravel: boolean }) {
  const { name } = route;
  const point = pointOf(route.parameters);
  const [refreshes, setRefreshes] = useState(0);
  const refresh = () => setRefreshes(refreshes + 1);
  const { value, error, progress } = useLoaded(
    async (request) => {
      const source = { ...request, at: point?.at };
      return { catalog: await readCatalog(source), definition: name ? await readDefinition(name, source) : undefined };
    },
    [name, point?.at, refreshes],
  );
  return (
    <DatabasePage
      title="Schema"
      point={point}
      progress={progress}
      mayTimeTravel={mayTimeTravel}
      onPoint={(point) => go(schemaUrl(name, point))}
      onRefresh={refresh}
    >
      {name && (
        <p class="back">
          <a href={schemaUrl('', point)}>All tables</a>
        </p>
      )}
      {error && <Notice tone="bad">{error}</Notice>}
      {!value && !error && <Loading>Reading the schema …</Loading>}
      {value?.catalog.isLocal && <StaleWarning />}
      {value?.definition && <TableDefinition definition={value.definition} point={point} onChange={refresh} />}
      {value && !value.definition && <Overview catalog={value.catalog} point={point} />}
    </DatabasePage>
  );
}

interface DefinitionProps {
  definition: Definition;
  point?: RecoveryPoint;
  onChange: () => void;
}

function TableDefinition({ definition: { table, parts, columns, error }, point, onChange }: DefinitionProps) {
  const [failure, setFailure] = useState('');
  const drop = async (item: Item) => {
    if (!confirm(`Drop the ${item.type} ${item.name}? You can undo that only for as long as the past is kept.`)) return;
    const [result] = await run([`DROP ${item.type.toUpperCase()} ${quote(item.name)}`]);
    if (result?.error) throw new Error(result.error);
    forgetMeasurements();
    if (item === table) go(schemaUrl(''));
    else onChange();
  };
  // There is no button at a recovery point, because it would drop the table of the current database.
  const dropButton = (item: Item) =>
    !point && (
      <button type="button" class="danger" onClick={() => drop(item).catch(({ message }: Error) => setFailure(message))}>
        Drop this {item.type}
      </button>
    );
  return (
    <article class="card">
      <h2>{table.name}</h2>
      <p class="bar">
        <a class="button main" href={browseUrl({ table: table.name, point })}>
          Browse the rows
        </a>
        {dropButton(table)}
      </p>
      {failure && <Notice tone="bad">{failure}</Notice>}
      {error ? <Notice tone="bad">{error}</Notice> : <Table columns={COLUMNS} rows={columns} isComplete />}
      <pre>{table.sql}</pre>
      {parts.map((part) => (
        <details key={`${part.type} ${part.name}`}>
          <summary>
            {part.type} {part.name}
          </summary>
          {part.sql ? <pre>{part.sql}</pre> : <p>SQLite created this index for a constraint of the table.</p>}
          {part.sql && dropButton(part)}
        </details>
      ))}
    </article>
  );
}

async function readDefinition(name: string, source: Source): Promise<Definition> {
  const { results } = await query(
    [
      `SELECT type, name, coalesce(sql, '') FROM sqlite_schema WHERE tbl_name = ${literal(name)} COLLATE NOCASE ORDER BY name`,
      `SELECT name, type, iif("notnull", 'yes', ''), coalesce(dflt_value, ''), iif(pk, 'yes', '') ` +
        `FROM pragma_table_xinfo(${literal(name)})`,
    ],
    source,
  );
  const items = (rows(results[0]) as [string, string, string][]).map(([type, name, sql]) => ({ type, name, sql }));
  const table = items.find(({ type }) => type === 'table' || type === 'view');
  if (!table) throw new Error(`There is no table ${name}.`);
  return { table, parts: items.filter((item) => item !== table), columns: results[1]?.values ?? [], error: results[1]?.error };
}
