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
  /** Starts the node again after it was killed, and waits until it is ready. */
  restart: () => Promise<void>;
}

export interface User {
  username: string;
  password: string;
  perms: string[];
}

interface Options {
  /** The ids of the nodes. Without them, there is one node, which has no id of its own. */
  ids?: string[];
  /** The first user may do everything. */
  users?: User[];
  /** The content of the file for `-auto-backup`. It gets a folder that it can use as a store. */
  backups?: (folder: string) => object;
  flags?: string[];
  environment?: Record<string, string>;
}

/** Starts a cluster, each node with its data in a folder of its own. */
export async function start(program: string, options: Options): Promise<{ nodes: Node[]; url: string; stop: () => Promise<void> }> {
  const { ids = [''], users = [], backups, environment } = options;
  const directory = mkdtempSync(join(tmpdir(), 'rqlite-console-'));
  const file = (name: string, content: unknown): string => {
    writeFileSync(join(directory, name), JSON.stringify(content));
    return join(directory, name);
  };
  const addresses = await Promise.all(ids.map(async (id) => ({ id, http: await freeAddress(), raft: await freeAddress() })));
  const flags = [...(options.flags ?? [])];
  if (ids.length > 1) flags.push('-bootstrap-expect', `${ids.length}`, '-join', addresses.map(({ raft }) => raft).join(','));
  if (users[0]) flags.push('-auth', file('users.json', users), ...(ids.length > 1 ? ['-join-as', users[0].username] : []));
  if (backups) flags.push('-auto-backup', file('backups.json', backups(join(directory, 'store'))));
  const isReady = (url: string): Promise<void> =>
    until(`${url} is ready`, async () => (await fetch(`${url}/readyz`, { headers: authorization(users[0]) }).catch(() => undefined))?.ok);
  const nodes = addresses.map(({ id, http, raft }): Node => {
    const run = (): ChildProcess => {
      const log = openSync(join(directory, `node${id}.log`), 'a');
      const own = [...(id ? ['-node-id', id] : []), '-http-addr', http, '-raft-addr', raft, ...flags, join(directory, `node${id}`)];
      return spawn(program, own, { stdio: ['ignore', log, log], env: { ...process.env, ...environment } });
    };
    const restart = (): Promise<void> => {
      node.process = run();
      return isReady(node.url);
    };
    const node = { id, url: `http://${http}`, process: run(), restart };
    running.add(node);
    return node;
  });
  const stop = async (): Promise<void> => {
    for (const { process } of nodes) await kill(process);
    rmSync(directory, { recursive: true });
  };
  for (const { url } of nodes) await isReady(url);
  return { nodes, url: nodes[0]!.url, stop };
}

const running = new Set<Node>();
process.on('exit', () => running.forEach((node) => node.process.kill('SIGKILL')));

export function authorization(user?: User): Record<string, string> {
  return user ? { Authorization: `Basic ${btoa(`${user.username}:${user.password}`)}` } : {};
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
