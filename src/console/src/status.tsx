import { useState } from 'preact/hooks';
import { get } from './api';
import type { Member } from './cluster';
import { usePolled, useStored } from './hooks';

type Tree = { [key: string]: Tree } | Tree[] | string | number | boolean | null;

/** Shows a node's `/status`. */
export function Status({ members }: { members: Member[] }) {
  const [node, setNode] = useState('');
  const [isRefreshed, setRefreshed] = useStored('refresh', true);
  const [isRaw, setRaw] = useStored('raw', false);
  const path = `status${node && `?node=${encodeURIComponent(node)}`}`;
  const { value: tree = {}, error } = usePolled(() => get<Tree>(path), isRefreshed ? 5 : 1e6, path);
  const raw = JSON.stringify(tree, null, 2);
  return (
    <main>
      <h1>Status</h1>
      <p class="bar">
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
        <label>
          <input type="checkbox" checked={isRaw} onChange={() => setRaw(!isRaw)} /> As JSON
        </label>
        <button type="button" onClick={() => navigator.clipboard.writeText(raw)}>
          Copy
        </button>
      </p>
      {error && <p class="bad">{error}</p>}
      {isRaw ? <pre>{raw}</pre> : Object.entries(tree as object).map(([name, part]) => <Part key={name} name={name} tree={part} />)}
    </main>
  );
}

/** Shows a subtree. Objects and arrays can be expanded. */
function Part({ name, tree }: { name: string; tree: Tree }) {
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
    <details>
      <summary>{name}</summary>
      {parts.map(([name, part]) => (
        <Part key={name} name={name} tree={part} />
      ))}
    </details>
  );
}
