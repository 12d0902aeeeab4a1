import type { ComponentChildren } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { quote, type Source, type Value } from './api';
import { browseUrl } from './browse/view';
import type { Catalog, TableEntry } from './catalog';
import { bytes, local, plural } from './format';
import { useEffectEvent } from './hooks';
import { countRows, measureSize, type Size } from './measure';
import { type RecoveryPoint, schemaUrl } from './recovery-point';
import { Table } from './table';
import { NoTables } from './tables';
import { Notice } from './ui';

/** What has been measured of a table so far. */
interface Figures extends Partial<Size> {
  rows?: number;
  earlier?: string;
  error?: string;
}

const COLUMNS = ['Name', 'Rows', 'Table', 'Indexes'];

/** Lists all tables with their rows and sizes. The figures arrive one by one. */
export function Overview({ catalog, point }: { catalog: Catalog; point?: RecoveryPoint }) {
  const { tables, totalBytes, freeBytes, isLocal } = catalog;
  const [figures, setFigures] = useState(new Map<string, Figures>());
  const begin = useEffectEvent((signal: AbortSignal) => {
    const add = (name: string, more: Figures) => setFigures((all) => new Map(all).set(name, { ...all.get(name), ...more }));
    measureAll(tables, { at: point?.at, isLocal, signal }, add);
  });
  useEffect(() => {
    const controller = new AbortController();
    begin(controller.signal);
    return () => controller.abort();
  }, []);
  const rows = tables.map(({ name }) => {
    const { rows = null, tableBytes = null, indexBytes = null } = figures.get(name) ?? {};
    return [name, rows, tableBytes, indexBytes];
  });
  const views = new Set(tables.flatMap(({ name, type }) => (type === 'view' ? [name] : [])));
  const show = (value: Value, column: number, row: Value[]): ComponentChildren => {
    const name = String(row[0]);
    if (column === 0) return <a href={schemaUrl(name, point)}>{name}</a>;
    if (views.has(name)) return column === 1 ? <a href={browseUrl({ table: name, point })}>view</a> : '–';
    if (value === null) return figures.get(name)?.error ? '–' : '…';
    if (column === 1) return <a href={browseUrl({ table: name, point })}>{plural(Number(value), 'row')}</a>;
    return value ? bytes(Number(value)) : '–';
  };
  const earliest = [...figures.values()].flatMap(({ earlier }) => earlier ?? []).sort()[0];
  return (
    <>
      <p>
        The database has {bytes(totalBytes)} in {plural(tables.length - views.size, 'table')}
        {freeBytes > 0 && `, including ${bytes(freeBytes)} of free pages`}.{' '}
        {earliest && <small>Large tables were measured at {local(earliest)}.</small>}
      </p>
      {[...figures].map(([name, { error }]) => error && <Notice key={name} tone="bad">{name}: {error}</Notice>)}
      {tables.length ? <Table columns={COLUMNS} numeric={[1, 2, 3]} rows={rows} show={show} isComplete /> : <NoTables />}
    </>
  );
}

/**
 * Measures all tables, with one request at a time so that the application's reads aren't crowded out. Views are
 * skipped, because a query on a view can take arbitrarily long.
 */
async function measureAll(tables: TableEntry[], source: Source, add: (table: string, more: Figures) => void): Promise<void> {
  for (const table of tables.filter(({ type }) => type !== 'view')) {
    try {
      const count = await countRows(`SELECT count(*) FROM ${quote(table.name)}`, source);
      add(table.name, { rows: count.value });
      const size = await measureSize(table, source);
      add(table.name, { ...size.value, earlier: count.earlier ?? size.earlier });
    } catch (error) {
      if (source.signal?.aborted) return;
      add(table.name, { error: (error as Error).message });
    }
  }
}
