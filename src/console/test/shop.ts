/** A cluster of three nodes whose shop has been open for days. libfaketime sets their clocks back, and then ahead in steps. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { authorization, type Node, start, until, type User } from './cluster.ts';
import { startStore, type Store } from './store.ts';

export const ADMIN: User = { username: 'admin', password: 'secret', perms: ['all'] };
export const READER: User = { username: 'reader', password: 'secret', perms: ['query', 'history', 'status', 'ui'] };

const HOUR = 3_600_000;

export interface Shop {
  nodes: Node[];
  store: Store;
  /** Sends a request as the administrator to a running node, and returns its JSON. With a body, it is a POST. */
  ask: <T>(path: string, body?: unknown[]) => Promise<T>;
  value: (sql: string) => Promise<number>;
  leader: () => Promise<Node>;
  /** Lets the shop sell from `from` to `to` hours ago, with a log segment every `minutes`. */
  sell: (from: number, to: number, minutes: number) => Promise<void>;
  stop: () => Promise<void>;
}

export async function openShop(program: string, hoursAgo: number): Promise<Shop> {
  const directory = mkdtempSync(join(tmpdir(), 'rqlite-clock-'));
  const clock = join(directory, 'offset');
  let offset = 0;
  const setClock = (hoursAgo: number): void => {
    offset = Math.round(hoursAgo * 3600);
    writeFileSync(`${clock}.new`, `-${offset}\n`);
    renameSync(`${clock}.new`, clock);
  };
  setClock(hoursAgo);
  const store = await startStore(() => Date.now() - offset * 1000);
  const { nodes, stop } = await start(program, {
    ids: ['n1', 'n2', 'n3'],
    users: [ADMIN, READER],
    backups: () => ({ type: 's3', timestamp: true, history: { keep: '40d', every: '2s', base_every: '5s' }, sub: { bucket: 'acme-backups', path: 'shop/db.sqlite3.gz' } }),
    environment: {
      ...store.environment,
      LD_PRELOAD: execFileSync('faketime', ['-m', 'now', 'printenv', 'LD_PRELOAD'], { encoding: 'utf8' }).trim(),
      FAKETIME_TIMESTAMP_FILE: clock,
      FAKETIME_NO_CACHE: '1',
      FAKETIME_DONT_FAKE_MONOTONIC: '1',
    },
  });

  const ask = async <T>(path: string, body?: unknown[]): Promise<T> => {
    const { url } = nodes.find(({ process }) => !process.killed)!;
    const headers = { ...authorization(ADMIN), 'Content-Type': 'application/json' };
    const response = await fetch(`${url}/${path}`, { headers, ...(body && { method: 'POST', body: body.length ? JSON.stringify(body) : '' }) });
    const text = await response.text();
    if (!response.ok || (path.startsWith('db/') && text.includes('"error"'))) throw new Error(`${path}: ${text}`);
    return JSON.parse(text) as T;
  };
  const value = async (sql: string): Promise<number> => (await ask<{ results: { values: number[][] }[] }>('db/query', [sql])).results[0]!.values[0]![0]!;
  const leader = async (): Promise<Node> => {
    let found: Node | undefined;
    await until('there is a leader', async () => {
      const { node_id: id } = await ask<{ node_id: string }>('status?key=store.leader');
      return (found = nodes.find((node) => node.id === id && !node.process.killed));
    });
    return found!;
  };
  const sell = async (from: number, to: number, minutes: number): Promise<void> => {
    for (let ago = from; ago > to; ago -= minutes / 60) {
      setClock(ago);
      // The shop is busy by day, and quiet at night.
      const hour = (Date.now() / HOUR - ago) % 24;
      const count = Math.ceil((minutes / 60) * (8 + 70 * Math.sin((Math.PI * hour) / 24) ** 4) * (1 + 0.3 * Math.sin(ago * 7)));
      await ask('db/execute', [
        ["INSERT INTO orders(customer, total, status) SELECT value * 37 % 200 + 1, value * 7.5, 'open' FROM generate_series(1, ?)", count],
      ]);
      await ask('db/execute', ["UPDATE orders SET status = 'shipped' WHERE status = 'open'"]);
      await ask('db/execute', [['DELETE FROM carts WHERE id IN (SELECT id FROM carts LIMIT ?)', Math.ceil(count / 6)]]);
      await ask('auto-backup', []);
    }
    setClock(to);
  };

  await ask('db/execute', [
    "CREATE TABLE customers AS SELECT value AS id, 'Customer ' || value AS name FROM generate_series(1, 200)",
    'CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT, customer INTEGER, total REAL, status TEXT)',
    "CREATE INDEX open_orders ON orders(status) WHERE status = 'open'",
  ]);
  await ask('db/execute', ['CREATE TABLE carts AS SELECT value AS id FROM generate_series(1, 9000)']);
  await ask('auto-backup', []);
  const close = async (): Promise<void> => {
    await stop();
    store.stop();
    rmSync(directory, { recursive: true });
  };
  return { nodes, store, ask, value, leader, sell, stop: close };
}
