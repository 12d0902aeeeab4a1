/** Turns a result into the text of a CSV or JSON file. */

import type { Value } from './api.ts';

/** A string that a spreadsheet would run as a formula, or that looks escaped already. See `cell` in `src/base/escape.rs`. */
const FORMULA = /^[' ]*[=+\-@\t\r\n＝＋－＠]/;

/** This number arrives as a string. */
const MINUS_INFINITY = '-9.0e+999';

function isLikeFormula(value: Value): boolean {
  return typeof value === 'string' && FORMULA.test(value) && value !== MINUS_INFINITY;
}

/**
 * Returns CSV in which neither a name nor a value is a formula, and the number of cells that were escaped for that. These
 * are quoted, because an import drops the apostrophe only in quotes. The byte-order mark makes Excel read the text as UTF-8.
 */
export function escapedCsv(columns: string[], rows: Value[][]): { text: string; escaped: number } {
  let escaped = 0;
  const text = lines([columns, ...rows], (value) => {
    if (isLikeFormula(value)) {
      escaped += 1;
      return quoted(`'${value}`);
    }
    // Some spreadsheets also split cells at these characters.
    return typeof value === 'string' && /[;\t]/.test(value) ? quoted(value) : field(value);
  });
  return { text: `\ufeff${text}`, escaped };
}

/** Returns CSV with the exact values. */
export function rawCsv(columns: string[], rows: Value[][]): string {
  return lines([columns, ...rows], field);
}

function lines(rows: Value[][], cell: (value: Value) => string): string {
  return rows.map((row) => `${row.map(cell).join(',')}\r\n`).join('');
}

function field(value: Value): string {
  const text = value === null ? '' : String(value);
  return value === '' || /[",\r\n]/.test(text) ? quoted(text) : text;
}

function quoted(text: string): string {
  return `"${text.replaceAll('"', '""')}"`;
}

export function json(columns: string[], rows: Value[][]): string {
  const keys = distinct(columns).map((name) => JSON.stringify(name));
  const value = (value: Value) => (typeof value === 'bigint' ? value.toString() : JSON.stringify(value));
  const row = (row: Value[]) => `{${row.map((cell, at) => `${keys[at]}:${value(cell)}`).join(',')}}`;
  return `[\n${rows.map(row).join(',\n')}\n]\n`;
}

/** Numbers the columns whose name comes again, as in `id:1`, `id:2`, `id`. See `src/base/column_names.rs`. */
function distinct(names: string[]): string[] {
  const taken = new Set(names);
  return names.map((name, at) => {
    if (names.lastIndexOf(name) === at) return name;
    let number = 1;
    while (taken.has(`${name}:${number}`)) number += 1;
    taken.add(`${name}:${number}`);
    return `${name}:${number}`;
  });
}
