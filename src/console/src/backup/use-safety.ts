import { useState } from 'preact/hooks';
import { getCurrent, type Standby } from '../api';
import { usePolled } from '../hooks';
import type { ClusterState, Member } from '../members';
import type { Backups } from './backups';
import { assess, type Safety } from './safety';

/** Each answer costs a store ten requests, and one for each full backup. So only an empty store, or none, is asked often. */
function pollSeconds(answer?: Answer): number {
  const store = answer?.backups.store;
  return store?.ranges.length || store?.full_backup_count ? 30 : 5;
}

interface Answer {
  backups: Backups;
  /** When it was fetched, by `performance.now()`. */
  fetchedAt: number;
}

/** The node itself waits ten seconds for the store. */
async function fetchBackups(): Promise<Answer> {
  return { backups: await getCurrent<Backups>('backups', 20), fetchedAt: performance.now() };
}

export interface Known {
  backups?: Backups;
  /** Why `backups` is missing or out of date. */
  error?: string;
  /** It is missing while its parts are loading, and after an error. */
  safety?: Safety;
  /** Set if this node is a standby. `safety` doesn't apply then. */
  standby?: Standby;
  leader?: Member;
  /** How often `refresh` was called. */
  refreshes: number;
  refresh: () => void;
}

/** Keeps the state of the backups up to date. */
export function useSafety(cluster?: ClusterState): Known {
  const [refreshes, setRefreshes] = useState(0);
  const leader = cluster?.members.find((member) => member.leader && member.reachable);
  const { value: answer, error: ownError } = usePolled(fetchBackups, pollSeconds, '', `${refreshes}`);
  const error = cluster?.error ?? ownError;
  const safety = answer && cluster?.own !== undefined && !error ? assess(aged(answer, cluster.fetchedAt), leader) : undefined;
  const refresh = (): void => setRefreshes((count) => count + 1);
  return { backups: answer?.backups, error, safety, standby: cluster?.standby, leader, refreshes, refresh };
}

/** Advances the clock of an answer, so that the ages on the page grow between two answers. */
function aged({ backups, fetchedAt }: Answer, until: number): Backups {
  return { ...backups, now: new Date(Date.parse(backups.now) + Math.max(0, until - fetchedAt)).toISOString() };
}
