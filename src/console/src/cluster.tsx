import { useState } from 'preact/hooks';
import { get, type Node, type Status } from './api';
import { Chart } from './chart';
import { bytes, duration } from './format';
import { type Polled, usePolled } from './hooks';
import { plain, Table } from './table';

/** A node, and what it says about itself if it answers. */
export interface Member extends Node {
  status?: Status;
}

/** Asks the node that serves this page about all nodes. */
export async function lookAround(): Promise<Member[]> {
  const { nodes } = await get<{ nodes: Node[] }>('nodes?nonvoters&ver=2&timeout=2s');
  const look = async (node: Node) => {
    const status = node.reachable && (await get<Status>(`status?node=${encodeURIComponent(node.id)}`).catch(() => null));
    return { ...node, status: status || undefined };
  };
  return Promise.all(nodes.map(look));
}

/** Shows how the cluster is now, and how it was during the last hour. */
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
  const columns = ['Node', 'Role', 'Entries behind', 'Database', 'Up for', 'API', 'Raft'];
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
      {members.length > 1 && <Equality attestation={leader?.status?.store.attestation} />}
      {leader?.status && <Backups status={leader.status.auto_backups} />}
      <LastHour members={members.filter((member) => member.reachable)} />
    </main>
  );
}

/** What a node does for the cluster. */
export function role(member: Member): string {
  if (!member.reachable) return 'Unreachable';
  if (member.leader) return 'Leader';
  return member.voter ? (member.status?.store.raft.state ?? 'Follower') : 'Read-only';
}

/** A role with its colour. */
export function Badge({ role }: { role: string }) {
  return <span class={`badge ${role.toLowerCase()}`}>{role}</span>;
}

function Health({ members, leader }: { members: Member[]; leader?: Member }) {
  const voters = members.filter((member) => member.voter);
  const answering = voters.filter((member) => member.reachable).length;
  const isWhole = answering === voters.length;
  const spare = answering - Math.floor(voters.length / 2) - 1;
  const sentences = [
    leader ? `${leader.id} leads.` : members.length ? 'There is no leader, so nothing can be written.' : '',
    voters.length > 1 && `${answering} of ${voters.length} voters answer.`,
    !isWhole && leader && (spare ? `${spare} more may fail.` : 'If one more fails, nothing can be written.'),
  ];
  return (
    <p role="status" class={!members.length ? '' : !leader ? 'bad' : isWhole ? 'good' : 'warning'}>
      {sentences.filter(Boolean).join(' ')}
    </p>
  );
}

/** Says whether all nodes have the same data. */
function Equality({ attestation }: { attestation?: Status['store']['attestation'] }) {
  if (!attestation) return null;
  const { different, equal_at, equal_index, inspected_at } = attestation;
  if (different.length) return <p class="bad">The data of {different.join(', ')} differs from that of other nodes.</p>;
  if (!isKnown(equal_at)) return null;
  const files = isKnown(inspected_at) && ` Their whole content was compared at ${local(inspected_at)}.`;
  return (
    <p>
      All nodes had the same results at {local(equal_at)}, up to log entry {equal_index}.{files}
    </p>
  );
}

/** Whether a time is known. Go's zero time stands for an unknown one. */
const isKnown = (time: string) => !time.startsWith('0001');
const local = (time: string) => new Date(time).toLocaleString();

function Backups({ status }: { status: Status['auto_backups'] }) {
  if (!status) return <p>Automatic backups are off. The flag -auto-backup turns them on.</p>;
  const ago = (age: string) => (age === 'never' ? 'never' : `${duration(age)} ago`);
  const { history } = status;
  return (
    <>
      <h2>Automatic backups</h2>
      <dl>
        <dt>Last upload</dt>
        <dd>{ago(status.last_upload_age)}</dd>
        <dt>Last check of a backup</dt>
        <dd>{ago(status.last_verified_age)}</dd>
        <dt>Place</dt>
        <dd>{status.upload_destination}</dd>
        <dt>Interval</dt>
        <dd>{duration(status.upload_interval)}</dd>
        {history && isKnown(history.restorable_from) && (
          <>
            <dt>Any moment can be restored</dt>
            <dd>
              from {local(history.restorable_from)} to {local(history.restorable_to)}
            </dd>
          </>
        )}
        {history && isKnown(history.proved_up_to) && (
          <>
            <dt>History proved up to</dt>
            <dd>{local(history.proved_up_to)}</dd>
          </>
        )}
      </dl>
      {status.last_error && <p class="bad">{status.last_error}</p>}
      {history?.last_error && <p class="bad">{history.last_error}</p>}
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
  const grown = (values: number[]) => values.map((value, at) => (at ? value - values[at - 1]! : null));
  const seconds = grown(hour.time);
  const rate = (counts: number[]) => grown(counts).map((more, at) => more && more / seconds[at]!);
  const mean = (sums: number[], counts: number[]) => {
    const count = grown(counts);
    return grown(sums).map((more, at) => (count[at] ? more! / count[at]! : null));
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
          title="Requests a second"
          times={hour.time}
          lines={{ reads: rate(hour.reads), writes: rate(hour.writes) }}
          format={count}
        />
        <Chart
          title="Time for a request"
          times={hour.time}
          lines={{ reads: mean(hour.read_seconds, hour.reads), writes: mean(hour.write_seconds, hour.writes) }}
          format={milliseconds}
        />
        <Chart
          title="Time until the disk has a write"
          times={hour.time}
          lines={{ syncs: mean(hour.log_sync_seconds, hour.log_syncs) }}
          format={milliseconds}
        />
        <Chart title="Database" times={hour.time} lines={{ size: hour.db_size }} format={bytes} />
      </div>
    </>
  );
}
