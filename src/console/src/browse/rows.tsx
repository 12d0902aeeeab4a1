import { useEffect, useRef } from 'preact/hooks';
import type { TableEntry } from '../catalog';
import { bytes } from '../format';
import { useLoaded } from '../hooks';
import { countRows, measureSize } from '../measure';
import { schemaUrl } from '../recovery-point';
import { go } from '../route';
import { StaleWarning } from '../tables';
import { Loading, Notice } from '../ui';
import { FilterBar } from './filter-bar';
import { Grid } from './grid';
import { countStatement, readPage } from './page';
import { Pager } from './pager';
import { readStructure } from './structure';
import { browseUrl, type View } from './view';

/** Shows one table: its filters, a page of its rows, and its size. */
export function Rows({ view, entry }: { view: View; entry?: TableEntry }) {
  const { table, point, filters = [] } = view;
  const at = point?.at;
  const { value: structure, error: structureError } = useLoaded((request) => readStructure(table, { ...request, at }), []);
  const source = { at, isLocal: structure?.isLocal };
  const page = useLoaded(structure && ((request) => readPage(view, structure, { ...request, ...source })), [view]);

  // The row count and the size both need a table scan, so they are only requested once the first rows are shown.
  // Sorting or paging doesn't request them again.
  const isShown = !!page.latest;
  const count = useLoaded(
    structure && isShown ? (request) => countRows(countStatement(view, structure), { ...request, ...source }) : undefined,
    [filters],
  );
  const size = useLoaded(
    entry && entry.type !== 'view' && isShown ? (request) => measureSize(entry, { ...request, ...source }) : undefined,
    [],
  );

  const articleRef = useRef<HTMLElement>(null);
  useEffect(() => {
    // After the user follows a foreign key, the focused link disappears with the old table. Take the focus, or else
    // keyboard navigation would restart at the top of the page.
    if (document.activeElement === document.body) articleRef.current?.focus({ preventScroll: true });
  }, []);
  useEffect(() => {
    articleRef.current?.querySelector('.scroll')?.scrollTo({ top: 0 });
  }, [page.value]);

  const error = structureError ?? page.error;
  const { tableBytes = 0, indexBytes = 0 } = size.value?.value ?? {};
  return (
    <article class="rows" ref={articleRef} tabIndex={-1} aria-busy={!page.value && !error}>
      <header>
        <h2>{table}</h2>
        {tableBytes > 0 && <small>{bytes(tableBytes)}{indexBytes > 0 && `, indexes ${bytes(indexBytes)}`}</small>}
        <a href={schemaUrl(table, point)}>Definition</a>
      </header>
      {structure?.isLocal && <StaleWarning />}
      {structure && (
        <>
          <FilterBar
            columns={structure.columns}
            filters={filters}
            onChange={(filters) => go(browseUrl({ ...view, filters, position: undefined }))}
          />
          <Pager
            page={page.value}
            isFailed={!!error}
            count={count.value}
            isFiltered={filters.length > 0}
            onGo={(position) => go(browseUrl({ ...view, position }))}
          />
        </>
      )}
      {error && <Notice tone="bad">{error}</Notice>}
      {!error && count.error && <Notice tone="bad">The rows can't be counted: {count.error}</Notice>}
      {!error && size.error && <Notice tone="bad">The table can't be measured: {size.error}</Notice>}
      {!page.latest && !error && <Loading>Reading the rows …</Loading>}
      {structure && page.latest && !error && <Grid view={view} structure={structure} rows={page.latest.rows} />}
    </article>
  );
}
