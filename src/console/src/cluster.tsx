import { useState } from 'preact/hooks';
import { get, type Status } from './api';
import { Attention } from './attention';
import { Chart } from './chart';
import { age, bytes, duration } from './format';
import { usePolled } from './hooks';
import { type ClusterState, type Member, readiness, role } from './members';
import { plain, Table } from './table';

/** Shows what needs attention, the nodes, and charts of the last hour. */
export function Cluster({ cluster }: { cluster?: ClusterState }) {
  const members = cluster?.members ?? [];
  const leader = members.find((member) => member.leader);
  const lag = (member: Member) => leader?.status?.store.followers[member.id]?.entries_behind;
  const row = (member: Member) => [
    member.id,
    role(member),
    readiness(member.health),
    member === leader ? null : (lag(member) ?? null),
    member.status?.store.sqlite3.db_size ?? null,
    member.status ? duration(member.status.node.uptime) : null,
    member.api_addr ?? null,
    member.addr,
  ];
  const columns = ['Node', 'Role', 'State', 'Lag (entries)', 'Database', 'Uptime', 'API', 'Raft'];
  return (
    <main>
      <h1>Cluster</h1>
      {cluster?.error && <p class="bad">{cluster.error}</p>}
      {cluster && <Attention cluster={cluster} />}
      {members.length > 0 && <Quorum members={members} leader={leader} />}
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
        isComplete
        show={(value, column) => {
          if (value === null) return '–';
          if (columns[column] === 'Database') return bytes(Number(value));
          if (columns[column] === 'API') return <a href={`${value}/console/`}>{value}</a>;
          if (columns[column] === 'Role' || columns[column] === 'State') return <Badge text={String(value)} />;
          return plain(value);
        }}
      />
      {members.length > 1 && <Attestation attestation={leader?.status?.store.attestation} />}
      {leader?.status && <Reach status={leader.status} />}
      {leader?.status?.auto_backups && <Backups status={leader.status.auto_backups} />}
      <LastHour members={members.filter((member) => member.reachable)} />
    </main>
  );
}

/** A node's role or state, with its colour. */
export function Badge({ text }: { text: string }) {
  return <span class={`badge ${text.toLowerCase().replace(' ', '-')}`}>{text}</span>;
}

/** Shows which node is the leader, and how many voters the cluster can still lose. */
function Quorum({ members, leader }: { members: Member[]; leader?: Member }) {
  const voters = members.filter((member) => member.voter);
  const reachableCount = voters.filter((member) => member.reachable).length;
  const spare = reachableCount - Math.floor(voters.length / 2) - 1;
  const sentences = [
    leader ? `${leader.id} is the leader.` : 'There is no leader.',
    voters.length > 1 && `${reachableCount} of ${voters.length} voters are reachable.`,
    reachableCount < voters.length && leader && (spare > 0 ? `The cluster can lose ${spare} more.` : 'If one more fails, the quorum is lost.'),
  ];
  return <p role="status">{sentences.filter(Boolean).join(' ')}</p>;
}

/** Says when all nodes last had the same data. */
function Attestation({ attestation }: { attestation?: Status['store']['attestation'] }) {
  if (!attestation) return null;
  const { different, equal_at, equal_index, inspected_at } = attestation;
  if (different.length || !isKnown(equal_at)) return null;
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
  if (oldest === Infinity) return null;
  return (
    <p>
      You can <a href="#/past">undo writes</a> and query the past back to{' '}
      {oldest ? new Date(oldest).toLocaleString() : 'the start of the cluster'}.
    </p>
  );
}

function Backups({ status }: { status: NonNullable<Status['auto_backups']> }) {
  const archive = status.history;
  return (
    <>
      <h2>Automatic backups</h2>
      <dl>
        {status.age_of_unsaved_writes && (
          <>
            <dt>Oldest unsaved write</dt>
            <dd>{status.age_of_unsaved_writes === '0s' ? 'none' : age(status.age_of_unsaved_writes)}</dd>
          </>
        )}
        <dt>Last upload</dt>
        <dd>{age(status.last_upload_age)}</dd>
        <dt>Last verification</dt>
        <dd>{age(status.last_verified_age)}</dd>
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
