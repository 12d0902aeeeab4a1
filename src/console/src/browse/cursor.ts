/**
 * Keyset pagination. A cursor holds a row's values in the columns by which the table is ordered. Compared with an
 * offset, a cursor has two advantages: a page loads quickly anywhere in the table, and rows are neither repeated nor
 * skipped when other clients write.
 */
import { quote } from '../api';
import { columnSql, type Parameters } from './sql';
import type { Term } from './structure';

/** A row with a larger value gets no cursor, because the cursor wouldn't fit into a URL. */
const VALUE_BYTES_MAX = 1000;

/** The order of a table's rows: by the column that the user has chosen, if any, and then by the key. */
export interface Ordering {
  column?: string;
  key: Term[];
  isUp: boolean;
}

/** Returns the terms of an ORDER BY. */
export function orderSql(ordering: Ordering): string {
  return terms(ordering)
    .map((term) => `${termSql(term)}${ordering.isUp ? '' : ' DESC'}`)
    .join(', ');
}

export function termSql({ name, collation }: Term): string {
  return columnSql(name) + collateSql(collation);
}

/** Returns SQL for a row's cursor. Each value is the first letter of its type, and its digits or its bytes in hex. */
export function cursorSql(ordering: Ordering): string {
  const value = (column: string) =>
    `substr(typeof(${column}), 1, 1) || CASE WHEN typeof(${column}) IN ('integer', 'real') THEN quote(${column}) ` +
    `WHEN octet_length(${column}) > ${VALUE_BYTES_MAX} THEN NULL ELSE hex(${column}) END`;
  return terms(ordering)
    .map(({ name }) => value(columnSql(name)))
    .join(" || '_' || ");
}

/** Returns the condition for the rows that follow a cursor. */
export function afterSql(cursor: string, ordering: Ordering, parameters: Parameters): string {
  const all = terms(ordering);
  const values = cursor.split('_');
  const isValid = values.length === all.length && values.every((value) => /^(n|[ir][-+.\de]+|[tb]([\dA-F]{2})*)$/.test(value));
  if (!isValid) throw new Error("This link's position doesn't fit the table. Go to the first page.");
  const follows = (from: number) => {
    const left = all.slice(from).map(({ name }) => columnSql(name));
    const right = all.slice(from).map(({ collation }, at) => valueSql(values[from + at]!, parameters) + collateSql(collation));
    return `(${left.join(', ')}) ${ordering.isUp ? '>' : '<'} (${right.join(', ')})`;
  };
  if (ordering.column === undefined) return follows(0);
  // NULL sorts before all other values, but a comparison with NULL is never true, so NULL needs separate conditions.
  const column = columnSql(ordering.column);
  if (values[0] === 'n') return ordering.isUp ? `(${column} IS NOT NULL OR ${follows(1)})` : `${column} IS NULL AND ${follows(1)}`;
  return ordering.isUp ? follows(0) : `(${follows(0)} OR ${column} IS NULL)`;
}

function terms({ column, key }: Ordering): Term[] {
  return column === undefined ? key : [{ name: column }, ...key];
}

function collateSql(collation?: string): string {
  return collation ? ` COLLATE ${quote(collation)}` : '';
}

function valueSql(value: string, parameters: Parameters): string {
  const [type, rest] = [value[0], value.slice(1)];
  if (type === 'i' || type === 'r') return parameters.number(rest, type === 'i' ? 'INTEGER' : 'REAL');
  return type === 't' ? `+CAST(${parameters.blob(rest)} AS TEXT)` : parameters.blob(rest);
}
