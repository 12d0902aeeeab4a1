import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import type { Polled } from './hooks';

/** What a node says about the tables of the database. */
export interface Tables<T> {
  tables: T[];
  /** Whether these are the node's own tables, because there is no leader. */
  isLocal: boolean;
}

interface Props<T> {
  polled: Polled<Tables<T>>;
  /** Shows a table, for example as a link. */
  children: (table: T) => ComponentChildren;
}

/** A list of tables that can be searched. */
export function TableList<T extends { name: string }>({ polled: { value, error }, children }: Props<T>) {
  const [filter, setFilter] = useState('');
  const found = value?.tables.filter(({ name }) => name.toLowerCase().includes(filter.toLowerCase()));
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
      {value?.isLocal && <p class="warning">There is no leader. These are this node's tables, which may be stale.</p>}
      <ul>
        {found?.map((table) => (
          <li key={table.name}>{children(table)}</li>
        ))}
      </ul>
      {found?.length === 0 && <p>{value?.tables.length ? 'No table has this name.' : 'There are no tables.'}</p>}
    </nav>
  );
}
