import { useEffect, useRef, useState } from 'preact/hooks';
import { browseUrl } from './browse/view';
import type { Catalog } from './catalog';
import type { Polled } from './hooks';
import type { RecoveryPoint } from './recovery-point';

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
      {error && <p class="bad">{error}</p>}
      {value?.isLocal && current === undefined && <StaleWarning />}
      <ul ref={listRef}>
        {found?.map(({ name, type }) => (
          <li key={name}>
            <a href={browseUrl({ table: name, point })} aria-current={name === current ? 'page' : undefined}>
              {name} {type === 'view' && <small>view</small>}
            </a>
          </li>
        ))}
      </ul>
      {found?.length === 0 && <p>{value?.tables.length ? 'No table has this name.' : 'There are no tables.'}</p>}
    </nav>
  );
}

/** Warns that the node has answered from its own database. */
export function StaleWarning() {
  return <p class="warning">There is no leader. These are this node's tables, which may be stale.</p>;
}
