import { useState } from 'preact/hooks';
import { readCatalog } from '../catalog';
import { DatabasePage } from '../database-page';
import { useLoaded } from '../hooks';
import { go, type Route } from '../route';
import { NoTables, TableList } from '../tables';
import { Rows } from './rows';
import { browseUrl, viewOf } from './view';

/** Shows the rows of a table, now or at a recovery point. It never writes. */
export function Browse({ route, mayTimeTravel }: { route: Route; mayTimeTravel: boolean }) {
  const view = viewOf(route);
  const { point } = view;
  const [refreshes, setRefreshes] = useState(0);
  const catalog = useLoaded((request) => readCatalog({ ...request, at: point?.at }), [point?.at, refreshes]);
  const tables = catalog.value?.tables ?? [];
  const wanted = view.table || tables[0]?.name;
  // The link of a foreign key may spell the table's name in a different letter case.
  const entry = tables.find(({ name }) => name === wanted) ?? tables.find(({ name }) => name.toLowerCase() === wanted?.toLowerCase());
  const table = entry?.name ?? wanted;
  return (
    <DatabasePage
      title="Browse"
      point={point}
      progress={catalog.progress}
      mayTimeTravel={mayTimeTravel}
      onPoint={(point) => go(browseUrl({ ...view, table: table ?? '', point, position: undefined }))}
      onRefresh={() => setRefreshes(refreshes + 1)}
    >
      <div class="split">
        <TableList polled={catalog} point={point} current={table} />
        {table === undefined && catalog.value && <NoTables />}
        {table !== undefined && catalog.value && (
          // The key resets the component when the table or the recovery point changes. Otherwise the old rows would be
          // shown as if they belonged to the new table or point.
          <Rows key={JSON.stringify([table, point?.at])} view={{ ...view, table }} entry={entry} />
        )}
      </div>
    </DatabasePage>
  );
}
