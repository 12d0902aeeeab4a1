import { useState } from 'preact/hooks';
import { get, type Node, type Status } from './api';
import { Chart } from './chart';
import { bytes, duration } from './format';
import { type Polled, usePolled } from './hooks';
import { plain, Table } from './table';

/** A node, with its status if it is reachable. */
export interface Member extends Node {
  status?: Status;
}

/** Fetches the status of all nodes, through the node that serves this page. */
export async function fetchMembers(): Promise<Member[]> {
  const { nodes } = await get<{ nodes: Node[] }>('nodes?nonvoters&ver=2&timeout=2s');
  const withStatus = async (node: Node) => {
    const status = node.reachable && (await get<Status>(`status?node=${encodeURIComponent(node.id)}`).catch(() => null));
    return { ...node, status: status || undefined };
  };
  return Promise.all(nodes.map(withStatus));
}

/** Shows the cluster's health, and charts of the last hour. */
export function Cluster({ value: members = [], error }: Polled<Member[]>) {
  const leader = members.find((member) => member.leader);
  const lag = (member: Member) => leader?.status?.store.followers[member.id]?.entries_behind;
  const row = (member: Member) => [
    member.id,
    role(member),
    member === leader ? null : (lag(member) ?? null),
    member.status?.store.sqlite3.db_size ?? null,
    member.status ? duration(member.status.node.uptime) : null,
    member.api_addr ?? null,
    member.addr,
  ];
  const columns = ['Node', 'Role', 'Lag (entries)', 'Database', 'Uptime', 'API', 'Raft'];
  return (
    <main>
      <h1>Cluster</h1>
      {error ? <p class="bad">{error}</p> : <Health members={members} leader={leader} />}
      {members.flatMap(({ id, status }) =>
        (status?.store.differences ?? []).map((difference, at) => (
          <p key={`${id} ${at}`} class="warning">
            {id}: {difference}
          </p>
        )),
      )}
      <Table
        columns={columns}
        rows={members.map(row)}
        show={(value, column) => {
          if (value === null) return '–';
          if (columns[column] === 'Database') return bytes(Number(value));
          if (columns[column] === 'API') return <a href={`${value}/console/`}>{value}</a>;
          if (columns[column] === 'Role') return <Badge role={String(value)} />;
          return plain(value);
        }}
      />
      {members.length > 1 && <Attestation attestation={leader?.status?.store.attestation} />}
      {leader?.status && <Reach status={leader.status} />}
      {leader?.status && <Backups status={leader.status.auto_backups} />}
      <LastHour members={members.filter((member) => member.reachable)} />
    </main>
  );
}

/** Returns the name of a node's role. */
export function role(member: Member): string {
  if (!member.reachable) return 'Unreachable';
  if (member.leader) return 'Leader';
  return member.voter ? (member.status?.store.raft.state ?? 'Follower') : 'Read replica';
}

/** A role with its colour. */
export function Badge({ role }: { role: string }) {
  return <span class={`badge ${role.toLowerCase()}`}>{role}</span>;
}

function Health({ members, leader }: { members: Member[]; leader?: Member }) {
  const voters = members.filter((member) => member.voter);
  const reachableCount = voters.filter((member) => member.reachable).length;
  const isHealthy = reachableCount === voters.length;
  const spare = reachableCount - Math.floor(voters.length / 2) - 1;
  const sentences = [
    leader ? `${leader.id} is the leader.` : members.length ? 'There is no leader, so writes fail.' : '',
    voters.length > 1 && `${reachableCount} of ${voters.length} voters are reachable.`,
    !isHealthy && leader && (spare ? `The cluster can lose ${spare} more.` : 'If one more fails, the quorum is lost.'),
  ];
  return (
    <p role="status" class={!members.length ? '' : !leader ? 'bad' : isHealthy ? 'good' : 'warning'}>
      {sentences.filter(Boolean).join(' ')}
    </p>
  );
}

/** Says whether all nodes have the same data. */
function Attestation({ attestation }: { attestation?: Status['store']['attestation'] }) {
  if (!attestation) return null;
  const { different, equal_at, equal_index, inspected_at } = attestation;
  if (different.length) return <p class="bad">The data of {different.join(', ')} differs from that of other nodes.</p>;
  if (!isKnown(equal_at)) return null;
  const files = isKnown(inspected_at) && ` Their databases were compared in full at ${local(inspected_at)}.`;
  return (
    <p>
      All nodes had the same results at {local(equal_at)}, up to log entry {equal_index}.{files}
    </p>
  );
}

/** Whether a time is known. Go's zero time stands for an unknown one. */
const isKnown = (time: string) => !time.startsWith('0001');
const local = (time: string) => new Date(time).toLocaleString();

/** Says how far back writes can be undone. */
function Reach({ status }: { status: Status }) {
  const times = [status.store.recent_past?.from, status.auto_backups?.history?.restorable_from];
  const oldest = Math.min(...times.flatMap((time) => (time && isKnown(time) ? Date.parse(time) : [])));
  if (oldest === Infinity) return <p class="warning">Writes can't be undone, because the leader keeps no past. See -recent-past.</p>;
  return (
    <p>
      You can <a href="#/past">undo writes</a> and query the past back to{' '}
      {oldest ? new Date(oldest).toLocaleString() : 'the start of the cluster'}.
    </p>
  );
}

function Backups({ status }: { status: Status['auto_backups'] }) {
  if (!status) return <p>Automatic backups are off. The flag -auto-backup turns them on.</p>;
  const ago = (age: string) => (age === 'never' ? 'never' : `${duration(age)} ago`);
  const archive = status.history;
  return (
    <>
      <h2>Automatic backups</h2>
      <dl>
        <dt>Last upload</dt>
        <dd>{ago(status.last_upload_age)}</dd>
        <dt>Last verification</dt>
        <dd>{ago(status.last_verified_age)}</dd>
        <dt>Destination</dt>
        <dd>{status.upload_destination}</dd>
        <dt>Interval</dt>
        <dd>{duration(status.upload_interval)}</dd>
        {archive && isKnown(archive.restorable_from) && (
          <>
            <dt>Point-in-time recovery</dt>
            <dd>
              from {local(archive.restorable_from)} to {local(archive.restorable_to)}
            </dd>
          </>
        )}
        {archive && isKnown(archive.proved_up_to) && (
          <>
            <dt>Log archive verified up to</dt>
            <dd>{local(archive.proved_up_to)}</dd>
          </>
        )}
      </dl>
      {status.last_error && <p class="bad">{status.last_error}</p>}
      {archive?.last_error && <p class="bad">{archive.last_error}</p>}
    </>
  );
}

/** The counters of a node, at intervals of ten seconds. All are totals since its start, except for sizes. */
interface Hour {
  time: number[];
  reads: number[];
  read_seconds: number[];
  writes: number[];
  write_seconds: number[];
  log_syncs: number[];
  log_sync_seconds: number[];
  db_size: number[];
}

function LastHour({ members }: { members: Member[] }) {
  const [chosen, setChosen] = useState('');
  const node = members.find((member) => member.id === chosen) ?? members.find((member) => member.leader) ?? members[0];
  const path = `metrics/hour?node=${encodeURIComponent(node?.id ?? '')}`;
  const { value: hour, error } = usePolled(async () => (node ? get<Hour>(path) : undefined), 10, path);
  if (error) return <p class="bad">{error}</p>;
  if (!node || !hour) return null;
  const deltas = (values: number[]) => values.map((value, at) => (at ? value - values[at - 1]! : null));
  const seconds = deltas(hour.time);
  const rate = (counts: number[]) => deltas(counts).map((delta, at) => delta && delta / seconds[at]!);
  const mean = (sums: number[], counts: number[]) => {
    const count = deltas(counts);
    return deltas(sums).map((delta, at) => (count[at] ? delta! / count[at]! : null));
  };
  const count = (value: number) => value.toLocaleString('en', { maximumSignificantDigits: 3 });
  const milliseconds = (value: number) => `${count(value * 1000)} ms`;
  return (
    <>
      <h2>
        <label for="hour">The last hour of </label>
        <select id="hour" value={node.id} onChange={(event) => setChosen(event.currentTarget.value)}>
          {members.map(({ id }) => (
            <option key={id} value={id}>
              {id}
            </option>
          ))}
        </select>
      </h2>
      <div class="charts">
        <Chart
          title="Requests per second"
          times={hour.time}
          lines={{ reads: rate(hour.reads), writes: rate(hour.writes) }}
          format={count}
        />
        <Chart
          title="Mean request latency"
          times={hour.time}
          lines={{ reads: mean(hour.read_seconds, hour.reads), writes: mean(hour.write_seconds, hour.writes) }}
          format={milliseconds}
        />
        <Chart
          title="Mean fsync latency"
          times={hour.time}
          lines={{ syncs: mean(hour.log_sync_seconds, hour.log_syncs) }}
          format={milliseconds}
        />
        <Chart title="Database size" times={hour.time} lines={{ size: hour.db_size }} format={bytes} />
      </div>
    </>
  );
}
