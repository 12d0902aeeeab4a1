import { useState } from 'preact/hooks';
import { get, type Standby } from '../api';
import { usePolled } from '../hooks';
import type { ClusterState, Member } from '../members';
import type { Backups } from './backups';
import { assess, type Safety } from './safety';

/** Each answer costs a store with backups about ten requests, so it is asked less often than an empty store, or none. */
function pollSeconds(backups?: Backups): number {
  return backups?.store?.ranges.length || backups?.store?.full_backup_count ? 30 : 5;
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
  refresh: () => void;
}

/** Keeps the state of the backups up to date. */
export function useSafety(cluster?: ClusterState): Known {
  const [refreshes, setRefreshes] = useState(0);
  const leader = cluster?.members.find((member) => member.leader && member.reachable);
  const { value: backups, error: ownError } = usePolled(() => get<Backups>('backups'), pollSeconds, '', `${refreshes}`);
  const error = ownError ?? cluster?.error;
  const safety = backups && cluster?.own !== undefined && !error ? assess(backups, leader) : undefined;
  return { backups, error, safety, standby: cluster?.standby, leader, refresh: () => setRefreshes((count) => count + 1) };
}
