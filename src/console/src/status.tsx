import { useState } from 'preact/hooks';
import { getCurrent, send } from './api';
import { usePolled, useStored } from './hooks';
import type { Member } from './members';
import { StatusSummary } from './status-summary';
import { Card, Loading, Notice, PageHeader } from './ui';

type Tree = { [key: string]: Tree } | Tree[] | string | number | boolean | null;

/** Shows a node's `/status`: a summary, and all values. */
export function Status({ members }: { members: Member[] }) {
  const [node, setNode] = useState('');
  const [isRefreshed, setRefreshed] = useStored('refresh', true);
  const [isRaw, setRaw] = useStored('raw', false);
  const [filter, setFilter] = useState('');
  const query = node && `?node=${encodeURIComponent(node)}`;
  const seconds = isRefreshed ? 5 : 1e6;
  const { value: status, error } = usePolled(() => getCurrent<Record<string, Tree>>(`status${query}`, 30), seconds, query);
  const { value: freeBytes } = usePolled(() => fetchFreeBytes(query), seconds, query);
  const wanted = filter.trim().toLowerCase();
  const found = matching(status ?? {}, '', wanted) ?? {};
  const raw = JSON.stringify(found, null, 2);
  return (
    <main class="stack">
      <PageHeader title="Status">
        <label>
          Node{' '}
          <select value={node} onChange={(event) => setNode(event.currentTarget.value)}>
            <option value="">this one</option>
            {members.map(({ id }) => (
              <option key={id} value={id}>
                {id}
              </option>
            ))}
          </select>
        </label>
        <label>
          <input type="checkbox" checked={isRefreshed} onChange={() => setRefreshed(!isRefreshed)} /> Refresh every 5 s
        </label>
      </PageHeader>
      {error && <Notice tone="bad">{error}</Notice>}
      <Card title="At a glance">
        {status ? <StatusSummary status={status} freeBytes={freeBytes} /> : !error && <Loading>Asking the node …</Loading>}
      </Card>
      <Card title="All values">
        <p class="bar">
          <input
            type="search"
            placeholder="Find a name or a value"
            aria-label="Find a name or a value"
            value={filter}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
          <label>
            <input type="checkbox" checked={isRaw} onChange={() => setRaw(!isRaw)} /> As JSON
          </label>
          <button type="button" onClick={() => navigator.clipboard.writeText(raw)}>
            Copy
          </button>
        </p>
        {status && !Object.keys(found).length && <p>Nothing matches.</p>}
        {isRaw ? (
          <pre>{raw}</pre>
        ) : (
          Object.entries(found).map(([name, part]) => <Part key={name} name={name} tree={part} isOpen={!!wanted} />)
        )}
      </Card>
    </main>
  );
}

/** Fetches the free disk space, which only the metrics have. */
async function fetchFreeBytes(query: string): Promise<number | undefined> {
  const metrics = await (await send(`metrics${query}`)).text();
  const digits = /^rqlite_disk_free_bytes (\S+)$/m.exec(metrics)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

/**
 * Returns the part of a tree whose paths, such as `store.raft.term`, or values contain the lower-case text `wanted`.
 */
function matching(tree: Tree, path: string, wanted: string): Tree | undefined {
  if (path.toLowerCase().includes(wanted)) return tree;
  if (typeof tree !== 'object' || tree === null) return String(tree).toLowerCase().includes(wanted) ? tree : undefined;
  const parts = Object.entries(tree).flatMap(([name, part]) => {
    const found = matching(part, `${path}.${name}`, wanted);
    return found === undefined ? [] : [[name, found]];
  });
  return parts.length ? Object.fromEntries(parts) : undefined;
}

/** Shows a subtree. Objects and arrays can be expanded. */
function Part({ name, tree, isOpen }: { name: string; tree: Tree; isOpen: boolean }) {
  if (typeof tree !== 'object' || tree === null) {
    return (
      <dl>
        <dt>{name}</dt>
        <dd>{String(tree)}</dd>
      </dl>
    );
  }
  const parts = Object.entries(tree);
  if (!parts.length) return null;
  return (
    <details open={isOpen}>
      <summary>{name}</summary>
      {parts.map(([name, part]) => (
        <Part key={name} name={name} tree={part} isOpen={isOpen} />
      ))}
    </details>
  );
}
