/**
 * Counts rows and measures the size of tables. Both need a full table scan, so nothing here is polled, and the results
 * of slow scans are cached.
 */
import { scan, type Source, type Statement } from './api';
import type { TableEntry } from './catalog';

export interface Measured<T> {
  value: T;
  /** The time of the measurement, if the value comes from the cache. */
  earlier?: string;
}

export interface Size {
  tableBytes: number;
  indexBytes: number;
}

/** The result of a scan that takes longer than this is cached for `REUSE_MS`. */
const SLOW_MS = 500;
const REUSE_MS = 10 * 60_000;

const remembered = new Map<string, { value: number[]; time: number }>();

/** Makes the next measurements read the database again. */
export function forgetMeasurements(): void {
  remembered.clear();
}

/** Runs a statement that counts rows. */
export async function countRows(statement: Statement, source: Source): Promise<Measured<number>> {
  const { value, earlier } = await measure(statement, source);
  return { value: value[0]!, earlier };
}

/** Measures the size of a table and its indexes. The pages of a virtual table are in its shadow tables. */
export async function measureSize({ name, shadows }: TableEntry, source: Source): Promise<Measured<Size>> {
  const sum = (type: string) =>
    'SELECT total((SELECT pgsize FROM dbstat WHERE aggregate = 1 AND name = m.name)) FROM sqlite_schema m ' +
    `WHERE type = '${type}' AND tbl_name IN (SELECT value FROM json_each(?1))`;
  const { value, earlier } = await measure([`SELECT (${sum('table')}), (${sum('index')})`, JSON.stringify([name, ...shadows])], source);
  return { value: { tableBytes: value[0]!, indexBytes: value[1]! }, earlier };
}

async function measure(statement: Statement, source: Source): Promise<Measured<number[]>> {
  const key = JSON.stringify([source.at, statement]);
  const known = remembered.get(key);
  const began = Date.now();
  if (known && began - known.time < REUSE_MS) return { value: known.value, earlier: new Date(known.time).toISOString() };
  const value = (await scan(statement, source))[0]!.map(Number);
  if (Date.now() - began > SLOW_MS) remembered.set(key, { value, time: began });
  return { value };
}
