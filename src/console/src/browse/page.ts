/** Reads a page of a table. The server does the filtering, sorting and paging. */
import { quote, scan, type Source, type Statement } from '../api';
import { type Cell, cellSql, parseCell } from './cell';
import { afterSql, cursorSql, type Ordering, orderSql, termSql } from './cursor';
import { filterSql } from './filter';
import { columnSql, Parameters } from './sql';
import type { Structure } from './structure';
import type { Position, View } from './view';

const PAGE_ROWS = 100;

export type Row = (Cell | null)[];

export interface Page {
  rows: Row[];
  /**
   * Number of rows before this page. It is computed from the page number, so it ignores writes since the first page was
   * loaded.
   */
  skipped: number;
  previous?: Position;
  next?: Position;
  /** Total number of rows that match the filters, if reading the page has revealed that number. */
  total?: number;
}

/** Which rows a statement reads. */
interface Range {
  /** Whether `cursor`, `offset` and `limit` count from the end. */
  isBackward: boolean;
  cursor?: string;
  offset: number;
  limit: number;
}

export async function readPage(view: View, structure: Structure, source: Source): Promise<Page> {
  const { page = 1, after, before } = view.position ?? {};
  const hasKey = structure.key.length > 0;
  const total = page === 'last' ? Number((await scan(countStatement(view, structure), source))[0]![0]) : undefined;
  const number = page === 'last' ? Math.max(1, Math.ceil(total! / PAGE_ROWS)) : page;
  const cursor = hasKey && page !== 'last' ? (before ?? after) : undefined;
  const isBackward = hasKey && (page === 'last' || before !== undefined);
  const offset = isBackward || cursor !== undefined ? 0 : (number - 1) * PAGE_ROWS;
  const size = page === 'last' ? total! % PAGE_ROWS || PAGE_ROWS : PAGE_ROWS;

  // Read one extra row, to find out whether there is another page.
  const range = { isBackward, cursor, offset, limit: size + 1 };
  const found = (await scan(rowsStatement(view, structure, range), source)) as (string | null)[][];
  const hasMore = found.length > size;
  const shown = isBackward ? found.slice(-size) : found.slice(0, size);
  const hasPrevious = isBackward ? hasMore : number > 1;
  const hasNext = isBackward ? page !== 'last' : hasMore;
  const own = hasPrevious ? Math.max(number, 2) : 1;
  return {
    rows: shown.map(([, ...cells]) => cells.map((cell) => (cell === null ? null : parseCell(cell)))),
    skipped: (own - 1) * PAGE_ROWS,
    previous: hasPrevious ? { page: own - 1, before: shown[0]?.[0] ?? undefined } : undefined,
    next: hasNext ? { page: own + 1, after: shown.at(-1)?.[0] ?? undefined } : undefined,
    total: hasPrevious || hasNext ? total : shown.length,
  };
}

/** Returns the statement that counts the rows that pass the filters. */
export function countStatement(view: View, structure: Structure): Statement {
  const parameters = new Parameters();
  return [`SELECT count(*) ${fromSql(view, structure, parameters)}`, ...parameters.values];
}

/** Returns the statement for a range of rows. Each row begins with its cursor, or NULL. */
function rowsStatement(view: View, structure: Structure, { isBackward, cursor, offset, limit }: Range): Statement {
  const { columns, key } = structure;
  const { column, isUp = true } = view.sort ?? {};
  const parameters = new Parameters();
  const cells = columns.map(({ name }) => cellSql(columnSql(name))).join(', ');
  const cut = `LIMIT ${limit} OFFSET ${offset}`;
  if (!key.length) {
    // Without a key, ties are broken by all columns. If the user hasn't chosen a sort column, a view keeps its own
    // order.
    const all = columns.map(({ name }) => ({ name, collation: 'BINARY' }));
    const order = column === undefined ? '' : `ORDER BY ${orderSql({ column, key: all, isUp })}`;
    return [`SELECT NULL, ${cells} FROM (SELECT * ${fromSql(view, structure, parameters)} ${order} ${cut}) t`, ...parameters.values];
  }
  const ordering: Ordering = { column: column === key[0]!.name ? undefined : column, key, isUp };
  const reading = { ...ordering, isUp: isUp !== isBackward };
  const from = fromSql(view, structure, parameters, cursor === undefined ? [] : [afterSql(cursor, reading, parameters)]);
  // Sort only the keys, and then join them with the table. That is much faster than sorting whole rows.
  const named = key.map(({ name }, at) => `${columnSql(name)} AS k${at}`);
  const keys = `SELECT ${named.join(', ')} ${from} ORDER BY ${orderSql(reading)} ${cut}`;
  const isSame = key.map((term, at) => `${termSql(term)} = k.k${at}`).join(' AND ');
  const sql =
    `SELECT ${cursorSql(ordering)}, ${cells} FROM (${keys}) k CROSS JOIN ${quote(view.table)} t ON ${isSame} ` +
    `ORDER BY ${orderSql(ordering)}`;
  return [sql, ...parameters.values];
}

function fromSql({ table, filters = [] }: View, { columns }: Structure, parameters: Parameters, more: string[] = []): string {
  const conditions = [...more, ...filters.map((filter) => filterSql(filter, columns, parameters))];
  return `FROM ${quote(table)} t${conditions.length ? ` WHERE ${conditions.join(' AND ')}` : ''}`;
}
