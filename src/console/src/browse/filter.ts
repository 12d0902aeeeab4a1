/** Turns the user's filters into SQL. */
import { columnSql, type Parameters } from './sql';
import type { Column } from './structure';

export interface Filter {
  column: string;
  /** A key of `OPERATORS`. */
  operator: string;
  value: string;
}

/** The operators by their names in the URL, each with its label. */
export const OPERATORS = new Map([
  ['contains', 'contains'],
  ['eq', '='],
  ['ne', '≠'],
  ['lt', '<'],
  ['le', '≤'],
  ['gt', '>'],
  ['ge', '≥'],
  ['null', 'is NULL'],
  ['notnull', 'is not NULL'],
]);

const COMPARISONS: Record<string, string> = { lt: '<', le: '<=', gt: '>', ge: '>=' };

export function takesValue(operator: string): boolean {
  return operator !== 'null' && operator !== 'notnull';
}

/** Returns the condition for a filter. */
export function filterSql({ column, operator, value }: Filter, columns: Column[], parameters: Parameters): string {
  if (!OPERATORS.has(operator)) throw new Error(`There is no operator ${operator}.`);
  const left = columnSql(column);
  if (operator === 'null') return `${left} IS NULL`;
  if (operator === 'notnull') return `${left} IS NOT NULL`;
  if (operator === 'contains') return `${left} LIKE ${parameters.text(`%${value.replace(/[\\%_]/g, '\\$&')}%`)} ESCAPE '\\'`;
  const meanings = meaningsOf(value, columns.find(({ name }) => name === column)?.type ?? '', parameters);
  if (operator === 'eq') return `${left} IN (${meanings.join(', ')})`;
  if (operator === 'ne') return `(${left} IS NULL OR ${left} NOT IN (${meanings.join(', ')}))`;
  return `${left} ${COMPARISONS[operator]} ${meanings.at(-1)}`;
}

/**
 * Returns SQL for each value that the user's input may mean: always a string, and possibly also a BLOB or a number. A
 * numeric column needs only the string, because SQLite converts the string for the comparison.
 */
function meaningsOf(value: string, type: string, parameters: Parameters): string[] {
  const text = parameters.text(value);
  const hex = /^x'((?:[\da-f]{2})*)'$/i.exec(value)?.[1];
  if (hex !== undefined) return [text, parameters.blob(hex)];
  const isUntyped = /^$|^any$|blob/i.test(type);
  const isNumber = /^-?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i.test(value);
  return isUntyped && isNumber ? [text, parameters.number(value, 'NUMERIC')] : [text];
}
