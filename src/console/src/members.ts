/** The nodes of the cluster, and what each says about itself. */
import { getCurrent, type Node, type Standby, type Status } from './api';

/** A problem that an operator should act on. Only the server decides what counts as a problem. */
export interface Problem {
  kind: string;
  severity: 'error' | 'warning' | 'advice';
  text: string;
  since?: string;
  /** The anchor of a section in the troubleshooting guide. */
  help?: string;
}

/** A node's own report of its health, or the reason why its health is unknown. */
export type Health = { ready: boolean; problems: Problem[] } | { unknown: string };

/** A node, with its status if it is reachable. */
export interface Member extends Node {
  status?: Status;
  health: Health;
}

export interface ClusterState {
  /** When this was fetched, by `performance.now()`. */
  fetchedAt: number;
  /** The id of the node that serves this page. It is unknown while the node starts. */
  own?: string;
  members: Member[];
  /** Why the members are unknown. */
  error?: string;
  /** The health of the node that serves this page, if it isn't among the members. */
  outsider?: Health;
  /** Set if the node that serves this page is a standby, which is a member of no cluster. */
  standby?: Standby;
}

/** The timeout for requests that this node forwards to other nodes. */
const TIMEOUT = 'timeout=2s';
const STATUS_WAIT_SECONDS = 3;

/** Fetches the status of all nodes, through the node that serves this page. A failure is part of the result. */
export async function fetchCluster(own?: string): Promise<ClusterState> {
  const { nodes, error } = await getCurrent<{ nodes: Node[] | null; error?: string }>(`nodes?nonvoters&ver=2&${TIMEOUT}`).catch(
    ({ message }: Error) => ({ nodes: [], error: message }),
  );
  const members = await Promise.all((nodes ?? []).map(fetchMember));
  const isMember = members.some(({ id }) => own === undefined || id === own);
  if (isMember) return { fetchedAt: performance.now(), own, members, error };
  const [outsider, standby] = await Promise.all([fetchHealth(`status?${TIMEOUT}`), getCurrent<Standby>('status?key=standby').catch(() => undefined)]);
  return { fetchedAt: performance.now(), own, members, error, outsider, standby: standby?.production ? standby : undefined };
}

/** Fetches the id of the node that serves this page. A node that is starting may have none. */
export async function fetchOwnId(): Promise<string | undefined> {
  const id = await getCurrent<unknown>('status?key=store.node_id');
  return typeof id === 'string' ? id : undefined;
}

/** Returns the name of a node's role. */
export function role(member: Member): string {
  if (!member.reachable) return 'Unreachable';
  if (member.leader) return 'Leader';
  return member.voter ? (member.status?.store.raft.state ?? 'Follower') : 'Read replica';
}

/** Says whether a node serves requests. */
export function readiness(health: Health): string {
  if ('unknown' in health) return 'Unknown';
  return health.ready ? 'Ready' : 'Not ready';
}

async function fetchMember(node: Node): Promise<Member> {
  if (!node.reachable) return { ...node, health: { unknown: 'it is unreachable' } };
  const path = `status?${TIMEOUT}&node=${encodeURIComponent(node.id)}`;
  // The full status has to wait while the database is busy. It gets a short timeout, so that it doesn't delay the
  // health report.
  const [status, health] = await Promise.all([getCurrent<Status>(path, STATUS_WAIT_SECONDS).catch(() => undefined), fetchHealth(path)]);
  // A node that is starting hasn't opened its database yet.
  return { ...node, status: status?.store?.sqlite3 ? status : undefined, health };
}

async function fetchHealth(statusPath: string): Promise<Health> {
  try {
    const { ready, problems } = (await getCurrent<{ ready?: unknown; problems?: unknown } | null>(`${statusPath}&key=health`)) ?? {};
    if (typeof ready === 'boolean' && Array.isArray(problems)) return { ready, problems };
    return { unknown: "it doesn't report it" };
  } catch (error) {
    return { unknown: (error as Error).message.replace(/\.$/, '') };
  }
}
