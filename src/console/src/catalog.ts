/** Reads the list of tables. */
import { query, rows, type Source } from './api';

export interface TableEntry {
  name: string;
  type: 'table' | 'view' | 'virtual';
  /** The tables in which a virtual table keeps its data. */
  shadows: string[];
}

export interface Catalog {
  tables: TableEntry[];
  /** The size of the database, with its free pages. */
  totalBytes: number;
  freeBytes: number;
  /** Whether the list comes from this node's local database, because there is no leader. */
  isLocal: boolean;
}

/** Lists the tables and views, without SQLite's own. */
export async function readCatalog(source: Source): Promise<Catalog> {
  const { results, isLocal } = await query(
    [
      "SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' " +
        'ORDER BY name COLLATE NOCASE',
      'SELECT page_count * page_size, freelist_count * page_size FROM pragma_page_count, pragma_page_size, pragma_freelist_count',
    ],
    source,
  );
  const all = rows(results[0]) as [string, TableEntry['type'] | 'shadow'][];
  const shadows = all.flatMap(([name, type]) => (type === 'shadow' ? [name] : []));
  // A shadow table is named after its owner. If two names fit, the longer one sorts last.
  const ownerOf = (shadow: string) => all.filter(([name, type]) => type === 'virtual' && shadow.startsWith(`${name}_`)).pop()?.[0];
  const owners = shadows.map(ownerOf);
  const shadowsOf = (table: string) => shadows.filter((_, at) => owners[at] === table);
  const tables = all.flatMap(([name, type]) => (type === 'shadow' ? [] : [{ name, type, shadows: shadowsOf(name) }]));
  const [totalBytes, freeBytes] = rows(results[1])[0] as [number, number];
  return { tables, totalBytes, freeBytes, isLocal };
}
