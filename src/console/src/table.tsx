import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import type { Value } from './api';
import { plural } from './format';

/** Number of rows that are shown at first. Browsers are slow with very long tables. */
const INITIAL_ROWS = 500;

/** Texts with more characters may be truncated. */
const LONG_TEXT_LENGTH = 50;

/** By which column a table is sorted. */
export interface Order {
  column: number;
  isUp: boolean;
}

interface Props {
  columns: string[];
  /** A second line below each column's name. */
  notes?: string[];
  rows: Value[][];
  /** Decides how a cell looks. By default it is shown as it is. */
  show?: (value: Value, column: number, row: Value[]) => ComponentChildren;
  /**
   * Set if `rows` are only one page of a table. The caller then does the sorting, because rows of other pages may come
   * first.
   */
  sorting?: { order?: Order; onSort: (order: Order) => void };
  /** Whether `rows` is the complete data. If not, a note warns that the browser has sorted only these rows. */
  isComplete?: boolean;
  /** The numeric columns, for callers whose `rows` may not contain the numbers yet. */
  numeric?: number[];
  /** An extra column at the end, for content other than database values, such as links. */
  extra?: { title: string; show: (row: Value[]) => ComponentChildren };
}

/** A table that can be sorted by each column. Each cell shows one line, unless the user chooses to wrap long texts. */
export function Table({ columns, notes, rows, show = plain, sorting, isComplete, numeric, extra }: Props) {
  const [ownOrder, setOwnOrder] = useState<Order>();
  const [isWhole, setWhole] = useState(false);
  const [hasLines, setLines] = useState(false);
  const order = sorting ? sorting.order : ownOrder;
  const sorted = ownOrder ? rows.toSorted((one, other) => compare(one, other, ownOrder.column)) : rows;
  if (ownOrder && !ownOrder.isUp) sorted.reverse();
  const sort = (column: number) =>
    (sorting?.onSort ?? setOwnOrder)({ column, isUp: order?.column !== column || !order.isUp });
  const typical = (column: number) => rows.find((row) => row[column] !== null)?.[column] ?? null;
  const isNumeric = columns.map((_, column) => numeric?.includes(column) ?? isNumber(typical(column)));
  const direction = (column: number) => (order?.column !== column ? 'none' : order.isUp ? 'ascending' : 'descending');
  const shown = isWhole ? sorted : sorted.slice(0, INITIAL_ROWS);
  const isLong = (value: Value) => typeof value === 'string' && (value.length > LONG_TEXT_LENGTH || value.includes('\n'));
  return (
    <>
      {ownOrder && !isComplete && rows.length > 1 && (
        <p class="warning" role="status">
          Only these {plural(rows.length, 'row')} are sorted. Other rows of the table may come before them.
        </p>
      )}
      <div class={`scroll${hasLines ? ' lines' : ''}`} tabIndex={0} role="group" aria-label="Table">
        <table>
          <thead>
            <tr>
              {columns.map((name, column) => (
                <th key={column} aria-sort={direction(column)} class={isNumeric[column] ? 'number' : ''}>
                  <button type="button" onClick={() => sort(column)}>
                    {name || <span class="unseen">Without a name</span>}
                  </button>
                  {notes?.[column] && <small>{notes[column]}</small>}
                </th>
              ))}
              {extra && <th class="extra">{extra.title}</th>}
            </tr>
          </thead>
          <tbody>
            {shown.map((row, at) => (
              <tr key={at}>
                {row.map((value, column) => (
                  <td
                    key={column}
                    class={isNumber(value) || (value === null && isNumeric[column]) ? 'number' : isLong(value) ? 'long' : ''}
                    data-column={columns[column]}
                    title={isLong(value) && !hasLines ? String(value) : undefined}
                  >
                    {show(value, column, row)}
                  </td>
                ))}
                {extra && <td class="extra">{extra.show(row)}</td>}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {shown.some((row) => row.some(isLong)) && (
        <label class="below">
          <input type="checkbox" checked={hasLines} onChange={() => setLines(!hasLines)} /> Wrap long texts
        </label>
      )}
      {!isWhole && rows.length > INITIAL_ROWS && (
        <button type="button" onClick={() => setWhole(true)}>
          Show all {rows.length.toLocaleString('en')} rows
        </button>
      )}
    </>
  );
}

/** Shows a value of the database. */
export function plain(value: Value): ComponentChildren {
  return value === null ? <i>NULL</i> : String(value);
}

function isNumber(value: Value): boolean {
  return typeof value === 'number' || typeof value === 'bigint';
}

/** Compares rows as SQLite orders them: first NULL, then numbers, then texts. */
function compare(one: Value[], other: Value[], column: number): number {
  const kind = (value: Value) => (value === null ? 0 : isNumber(value) ? 1 : 2);
  const [left, right] = [one[column] ?? null, other[column] ?? null];
  if (kind(left) !== kind(right)) return kind(left) - kind(right);
  return left === null || right === null || left === right ? 0 : left < right ? -1 : 1;
}
