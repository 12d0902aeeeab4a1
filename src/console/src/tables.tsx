import { Table2 } from 'lucide-preact';
import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { browseUrl } from './browse/view';
import type { Catalog } from './catalog';
import type { Polled } from './hooks';
import type { RecoveryPoint } from './recovery-point';
import { Empty, Loading, Notice } from './ui';

interface Props {
  polled: Polled<Catalog>;
  point?: RecoveryPoint;
  /** The table that is open. */
  current?: string;
}

/** A searchable list of tables. Each entry links to the table's rows. */
export function TableList({ polled: { value, error }, point, current }: Props) {
  const [filter, setFilter] = useState('');
  const found = value?.tables.filter(({ name }) => name.toLowerCase().includes(filter.toLowerCase()));
  const listRef = useRef<HTMLUListElement>(null);
  useEffect(() => {
    listRef.current?.querySelector('[aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'nearest' });
  }, [current, value]);
  return (
    <nav aria-label="Tables">
      <input
        type="search"
        placeholder="Find a table"
        aria-label="Find a table"
        value={filter}
        onInput={(event) => setFilter(event.currentTarget.value)}
      />
      {error && <Notice tone="bad">{error}</Notice>}
      {value?.isLocal && current === undefined && <StaleWarning />}
      {!value && !error && <Loading>Reading the tables …</Loading>}
      <ul ref={listRef}>
        {found?.map(({ name, type }) => (
          <li key={name}>
            <a href={browseUrl({ table: name, point })} aria-current={name === current ? 'page' : undefined}>
              {name} {type === 'view' && <small>view</small>}
            </a>
          </li>
        ))}
      </ul>
      {found?.length === 0 && <p class="hint">{value?.tables.length ? 'No table has this name.' : 'There are no tables.'}</p>}
    </nav>
  );
}

export function NoTables(): JSX.Element {
  return (
    <Empty icon={Table2}>
      This database has no tables. <a href="#/start">Load a file or a sample</a>, or <a href="#/query">create a table</a>.
    </Empty>
  );
}

/** Warns that the node has answered from its own database. */
export function StaleWarning() {
  return <Notice tone="warning">There is no leader. These are this node's tables, which may be stale.</Notice>;
}
