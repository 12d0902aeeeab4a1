import type { JSX } from 'preact';
import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { Backup } from './backup/backup';
import { Browse } from './browse/browse';
import { Theme } from './chart';
import { Cluster } from './cluster';
import { Help } from './help';
import { usePolled, useStored } from './hooks';
import { ImportPage, isNamedAsTable } from './import';
import { PAGES, Sidebar } from './layout';
import { fetchCluster, fetchOwnId } from './members';
import { usePermissions } from './permissions';
import { Query } from './query';
import type { RecoveryPoint } from './recovery-point';
import { go, useRoute } from './route';
import { Schema } from './schema';
import { Status } from './status';
import { Welcome } from './welcome/welcome';
import { WriteList } from './write-list';
import type { Write } from './writes';

/** Chooses the page, and holds what several pages share. */
export function App(): JSX.Element {
  const route = useRoute();
  const { page, name } = route;
  const { value: own } = usePolled(fetchOwnId, 15);
  const { value: cluster } = usePolled(() => fetchCluster(own), 3, own);
  const permissions = usePermissions();
  const mayTimeTravel = permissions.may('timeTravel');
  const [queryPoint, setQueryPoint] = useState<RecoveryPoint>();
  const [timelineWrite, setTimelineWrite] = useState<Write>();
  const members = cluster?.members ?? [];
  const prefersDark = matchMedia('(prefers-color-scheme: dark)').matches;
  const [theme, setTheme] = useStored<string>('theme', prefersDark ? 'dark' : 'light');
  useLayoutEffect(() => {
    document.documentElement.style.colorScheme = theme;
  }, [theme]);
  const [dropped, setDropped] = useState<File>();
  const [imported, setImported] = useState<File>();
  useEffect(() => {
    // Without this, the browser would leave the console to show the file.
    const keep = (event: DragEvent): void => event.preventDefault();
    const drop = (event: DragEvent): void => {
      event.preventDefault();
      const file = event.dataTransfer?.files[0];
      if (!file) return;
      const isForImport = location.hash === '#/import' || isNamedAsTable(file);
      (isForImport ? setImported : setDropped)(file);
      // The greeting takes files too.
      if (isForImport || !document.querySelector('.welcome .drop')) go(isForImport ? '#/import' : '#/backup');
    };
    addEventListener('dragover', keep);
    addEventListener('drop', drop);
    return () => {
      removeEventListener('dragover', keep);
      removeEventListener('drop', drop);
    };
  }, []);
  const title = page === 'help' ? 'Troubleshooting' : (PAGES[page]?.title ?? 'Cluster');
  useEffect(() => {
    document.title = `${title} – rqlite${own ? ` ${own}` : ''}`;
  }, [title, own]);
  useLayoutEffect(() => scrollTo(0, 0), [page, name]);
  const queryAt = (point: RecoveryPoint): void => {
    setQueryPoint(point);
    go('#/query');
  };
  const file = { dropped, onTaken: () => setDropped(undefined) };
  return (
    <Theme.Provider value={theme}>
      <Sidebar current={title} self={members.find(({ id }) => id === own)} isStandby={!!cluster?.standby} theme={theme} onTheme={setTheme} />
      {title === 'Cluster' && <Cluster cluster={cluster} permissions={permissions} file={file} />}
      {title === 'Backup' && (
        <Backup route={route} cluster={cluster} permissions={permissions} file={file} onQuery={queryAt} onUndo={setTimelineWrite} />
      )}
      <WriteList
        hidden={title !== 'Recent writes'}
        chosen={page === 'past' ? name : ''}
        timelineWrite={timelineWrite}
        permissions={permissions}
        onTimeTravel={queryAt}
      />
      {title === 'Browse' && <Browse route={route} mayTimeTravel={mayTimeTravel} />}
      <Query hidden={title !== 'Query'} point={queryPoint} onPoint={setQueryPoint} mayTimeTravel={mayTimeTravel} />
      {title === 'Schema' && <Schema route={route} mayTimeTravel={mayTimeTravel} />}
      {title === 'Import' && <ImportPage file={imported} onChoose={setImported} />}
      {title === 'Status' && <Status members={members} />}
      {title === 'Get started' && (
        <main>
          <Welcome members={members} permissions={permissions} file={file} />
        </main>
      )}
      {title === 'Troubleshooting' && <Help anchor={name} />}
    </Theme.Provider>
  );
}
