import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { get, type MissingPermissions } from './api';
import { Backup } from './backup';
import { Browse } from './browse/browse';
import { Theme } from './chart';
import { Badge, Cluster } from './cluster';
import { Help } from './help';
import { usePolled, useStored } from './hooks';
import { ImportPage, isNamedAsTable } from './import';
import { fetchCluster, fetchOwnId, readiness, role } from './members';
import type { RecoveryPoint } from './recovery-point';
import { useRoute } from './route';
import { WriteList } from './write-list';
import { Query } from './query';
import { Schema } from './schema';
import { Status } from './status';

const PAGES = {
  '': 'Cluster',
  browse: 'Browse',
  query: 'Query',
  schema: 'Schema',
  import: 'Import',
  past: 'Recent writes',
  backup: 'Backup',
  status: 'Status',
};

/** The layout around all pages. */
export function App() {
  const route = useRoute();
  const { page, name } = route;
  const { value: own } = usePolled(fetchOwnId, 15);
  const { value: cluster } = usePolled(() => fetchCluster(own), 3, own);
  const permissions = usePolled(() => get<MissingPermissions>('console/lacks'), 60);
  const missing = permissions.value ?? (permissions.error ? {} : undefined);
  const mayTimeTravel = !!missing && !missing['/db/query/past'];
  const [queryPoint, setQueryPoint] = useState<RecoveryPoint>();
  const members = cluster?.members ?? [];
  const self = members.find((member) => member.id === own);
  const prefersDark = matchMedia('(prefers-color-scheme: dark)').matches;
  const [theme, setTheme] = useStored('theme', prefersDark ? 'dark' : 'light');
  useLayoutEffect(() => {
    document.documentElement.style.colorScheme = theme;
  }, [theme]);
  const [dropped, setDropped] = useState<File>();
  const [imported, setImported] = useState<File>();
  useEffect(() => {
    // Without this, the browser would leave the console to show the file.
    const keep = (event: DragEvent) => event.preventDefault();
    const drop = (event: DragEvent) => {
      event.preventDefault();
      const file = event.dataTransfer?.files[0];
      if (!file) return;
      const isForImport = location.hash === '#/import' || isNamedAsTable(file);
      (isForImport ? setImported : setDropped)(file);
      location.hash = isForImport ? '#/import' : '#/backup';
    };
    addEventListener('dragover', keep);
    addEventListener('drop', drop);
    return () => {
      removeEventListener('dragover', keep);
      removeEventListener('drop', drop);
    };
  }, []);
  const title = page === 'help' ? 'Troubleshooting' : (PAGES[page as keyof typeof PAGES] ?? 'Cluster');
  useEffect(() => {
    document.title = `${title} – rqlite${own ? ` ${own}` : ''}`;
  }, [title, own]);
  return (
    <>
      <header class="top">
        <a class="logo" href="#/">
          rqlite
        </a>
        <nav aria-label="Pages">
          {Object.entries(PAGES).map(([path, name]) => (
            <a key={path} href={`#/${path}`} aria-current={name === title ? 'page' : undefined}>
              {name}
            </a>
          ))}
        </nav>
        <span class="self">
          {own} {self && <Badge text={role(self)} />}{' '}
          {self && 'ready' in self.health && !self.health.ready && <Badge text={readiness(self.health)} />}
        </span>
        <button type="button" onClick={() => setTheme(theme === 'dark' ? 'light' : 'dark')}>
          {theme === 'dark' ? 'Light' : 'Dark'}
        </button>
      </header>
      <Theme.Provider value={theme}>{title === 'Cluster' && <Cluster cluster={cluster} />}</Theme.Provider>
      {title === 'Browse' && <Browse route={route} mayTimeTravel={mayTimeTravel} />}
      <Query hidden={title !== 'Query'} point={queryPoint} onPoint={setQueryPoint} mayTimeTravel={mayTimeTravel} />
      {title === 'Schema' && <Schema route={route} mayTimeTravel={mayTimeTravel} />}
      {title === 'Import' && <ImportPage file={imported} onChoose={setImported} />}
      <WriteList
        hidden={title !== 'Recent writes'}
        chosen={page === 'past' ? name : ''}
        missing={missing}
        onTimeTravel={(point) => {
          setQueryPoint(point);
          location.hash = '#/query';
        }}
      />
      {title === 'Backup' && (
        <Backup
          members={members}
          dropped={dropped}
          mayCompare={!!missing && !missing['/db/open']}
          mayNamePoints={!!missing && !missing['/recovery-points']}
        />
      )}
      {title === 'Status' && <Status members={members} />}
      {title === 'Troubleshooting' && <Help anchor={name} />}
    </>
  );
}
