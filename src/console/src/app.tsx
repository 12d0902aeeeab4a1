import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { get, type MissingPermissions } from './api';
import { Backup } from './backup';
import { Theme } from './chart';
import { Badge, Cluster, fetchMembers, role } from './cluster';
import { usePath, usePolled, useStored } from './hooks';
import { ImportPage, isNamedAsTable } from './import';
import type { QueryTarget } from './recovery-point';
import { WriteList } from './write-list';
import { Query } from './query';
import { Schema } from './schema';
import { Status } from './status';

const PAGES = {
  '': 'Cluster',
  query: 'Query',
  schema: 'Schema',
  import: 'Import',
  past: 'Recent writes',
  backup: 'Backup',
  status: 'Status',
};

/** The layout around all pages. */
export function App() {
  const path = usePath();
  const [page = '', ...rest] = path.split('/');
  const cluster = usePolled(fetchMembers, 3);
  const { value: own } = usePolled(() => get<string>('status?key=store.node_id'), 60);
  const permissions = usePolled(() => get<MissingPermissions>('console/lacks'), 60);
  const missing = permissions.value ?? (permissions.error ? {} : undefined);
  const [view, setView] = useState<QueryTarget>({});
  const members = cluster.value ?? [];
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
  const title = PAGES[page as keyof typeof PAGES] ?? 'Cluster';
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
          {own} {self && <Badge role={role(self)} />}
        </span>
        <button type="button" onClick={() => setTheme(theme === 'dark' ? 'light' : 'dark')}>
          {theme === 'dark' ? 'Light' : 'Dark'}
        </button>
      </header>
      <Theme.Provider value={theme}>{title === 'Cluster' && <Cluster {...cluster} />}</Theme.Provider>
      <Query hidden={title !== 'Query'} view={view} onView={setView} mayTimeTravel={!!missing && !missing['/db/query/past']} />
      {title === 'Schema' && <Schema path={rest.join('/')} />}
      {title === 'Import' && <ImportPage file={imported} onChoose={setImported} />}
      <WriteList
        hidden={title !== 'Recent writes'}
        chosen={page === 'past' ? rest.join('/') : ''}
        missing={missing}
        onTimeTravel={(view) => {
          setView(view);
          location.hash = '#/query';
        }}
      />
      {title === 'Backup' && <Backup members={members} dropped={dropped} mayCompare={!!missing && !missing['/db/open']} />}
      {title === 'Status' && <Status members={members} />}
    </>
  );
}
