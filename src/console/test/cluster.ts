import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

/** A node of a cluster, as a process. */
export interface Node {
  id: string;
  url: string;
  process: ChildProcess;
}

/** Starts a cluster of three nodes with automatic backups, each node with its data in a folder of its own. */
export async function start(program: string): Promise<{ nodes: Node[]; stop: () => Promise<void> }> {
  const directory = mkdtempSync(join(tmpdir(), 'rqlite-console-'));
  const backups = join(directory, 'backups.json');
  const history = { every: '1s' };
  const location = { dir: join(directory, 'backups'), name: 'shop.sqlite.gz' };
  writeFileSync(backups, JSON.stringify({ version: 1, type: 'file', interval: '2s', history, sub: location }));
  const addresses = await Promise.all(['n1', 'n2', 'n3'].map(async (id) => ({ id, http: await freeAddress(), raft: await freeAddress() })));
  const all = addresses.map(({ raft }) => raft).join(',');
  const nodes = addresses.map(({ id, http, raft }) => {
    const flags = ['-node-id', id, '-http-addr', http, '-raft-addr', raft, '-bootstrap-expect', '3', '-join', all];
    const log = openSync(join(directory, `${id}.log`), 'w');
    const node = spawn(program, [...flags, '-auto-backup', backups, join(directory, id)], {
      stdio: ['ignore', log, log],
    });
    process.on('exit', () => node.kill('SIGKILL'));
    return { id, url: `http://${http}`, process: node };
  });
  const stop = async () => {
    for (const { process } of nodes) await kill(process);
    rmSync(directory, { recursive: true });
  };
  for (const { url } of nodes) {
    await until(`${url} is ready`, async () => (await fetch(`${url}/readyz`).catch(() => undefined))?.ok);
  }
  return { nodes, stop };
}

/** Starts a single node with these users, the first of whom may do everything. Without users, it has no flags but its addresses. */
export async function startSingleNode(
  program: string,
  users: { username: string; password: string; perms: string[] }[],
  hasLogArchive = false,
): Promise<{ url: string; stop: () => Promise<void> }> {
  const directory = mkdtempSync(join(tmpdir(), 'rqlite-console-'));
  const [file, log] = [join(directory, 'users.json'), openSync(join(directory, 'log'), 'w')];
  writeFileSync(file, JSON.stringify(users));
  const [http, raft] = [await freeAddress(), await freeAddress()];
  const flags = ['-http-addr', http, '-raft-addr', raft, ...(users.length ? ['-auth', file] : []), join(directory, 'data')];
  if (hasLogArchive) {
    const settings = join(directory, 'backup.json');
    writeFileSync(settings, JSON.stringify({ type: 'file', history: {}, sub: { dir: join(directory, 'store'), name: 'db.gz' } }));
    flags.unshift('-auto-backup', settings);
  }
  const node = spawn(program, flags, { stdio: ['ignore', log, log] });
  process.on('exit', () => node.kill('SIGKILL'));
  const stop = async () => {
    await kill(node);
    rmSync(directory, { recursive: true });
  };
  const { username, password } = users[0] ?? {};
  const headers = { Authorization: `Basic ${btoa(`${username}:${password}`)}` };
  const url = `http://${http}`;
  await until(`${url} is ready`, async () => (await fetch(`${url}/readyz`, { headers }).catch(() => undefined))?.ok);
  return { url, stop };
}

/** Ends a process at once, as a power failure would. */
export async function kill(process: ChildProcess): Promise<void> {
  if (process.exitCode !== null || process.signalCode !== null) return;
  const ended = once(process, 'exit');
  process.kill('SIGKILL');
  await ended;
}

/** Waits until `condition` returns true, for a minute at most. */
export async function until(what: string, condition: () => Promise<unknown>): Promise<void> {
  const began = Date.now();
  while (!(await condition())) {
    if (Date.now() - began > 60_000) throw new Error(`waited too long until ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

/** Runs SQL on a node. */
export async function execute(url: string, ...statements: unknown[]): Promise<void> {
  const answer = await fetch(`${url}/db/execute?transaction`, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(statements),
  });
  const text = await answer.text();
  if (!answer.ok || text.includes('"error"')) throw new Error(text);
}

async function freeAddress(): Promise<string> {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const address = server.address();
  server.close();
  if (typeof address !== 'object' || !address) throw new Error('a port has a number');
  return `127.0.0.1:${address.port}`;
}
