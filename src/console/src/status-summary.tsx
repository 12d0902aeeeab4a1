import { Fragment } from 'preact';
import type { Status } from './api';
import { age, bytes, duration, local } from './format';

interface Props {
  /** Most fields are missing while the node is starting. */
  status: Partial<Omit<Status, 'store'>> & { store?: Partial<Status['store']> };
  freeBytes?: number;
}

/** Shows the most important values of a node's `/status` in plain words. */
export function StatusSummary({ status: { build, node, store = {}, auto_backups: backups }, freeBytes }: Props) {
  const { raft, sqlite3, leader } = store;
  // The server writes an unknown time as the year 1.
  const known = (time?: string) => (time && !time.startsWith('0001') ? local(time) : undefined);
  const entry = (index: number) => index.toLocaleString('en');
  const facts: Record<string, string | undefined> = {
    Node: store.node_id,
    Version: build && `${build.release}, with the API of rqlite ${build.version}`,
    Role: raft && (raft.voter ? raft.state : 'Read replica'),
    Leader: raft && (leader?.node_id ? `${leader.node_id}, in term ${raft.term}` : 'none'),
    Uptime: node && `${duration(node.uptime)}, since ${local(node.start_time)}`,
    'Raft log':
      raft &&
      `written up to entry ${entry(raft.last_log_index)}, committed up to ${entry(raft.commit_index)}, ` +
        `applied up to ${entry(raft.applied_index)}`,
    Database: sqlite3 && `${bytes(sqlite3.db_size)}, and ${bytes(sqlite3.wal_size)} in the WAL; SQLite ${sqlite3.version}`,
    'Data directory': store.dir && `${store.dir}, ${bytes(store.dir_size ?? 0)}`,
    'Free disk space': freeBytes === undefined ? 'unknown' : bytes(freeBytes),
    'Full backups': backups ? `every ${duration(backups.upload_interval)} to ${backups.upload_destination}` : raft && 'off',
    'Last full backup': backups && age(backups.last_upload_age),
    'Log archive complete up to': known(backups?.history?.complete_at),
    'Log archive verified up to': known(backups?.history?.proved_up_to),
    'Last error of a full backup': backups?.last_error,
    'Last error of the log archive': backups?.history?.last_error,
  };
  return (
    <dl class="summary">
      {Object.entries(facts).map(
        ([name, value]) =>
          value && (
            <Fragment key={name}>
              <dt>{name}</dt>
              <dd>{value}</dd>
            </Fragment>
          ),
      )}
    </dl>
  );
}
