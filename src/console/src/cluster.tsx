import type { JSX } from 'preact';
import type { Status } from './api';
import { Attention } from './attention';
import type { DroppedFile } from './backup/load-file';
import { SafetyCard } from './backup/safety-card';
import { useSafety } from './backup/use-safety';
import { bytes, duration, local } from './format';
import { useLoaded } from './hooks';
import { LastHour } from './last-hour';
import { type ClusterState, type Member, readiness, role } from './members';
import type { Permissions } from './permissions';
import { plain, Table } from './table';
import { Card, Loading, Notice, PageHeader } from './ui';
import { isEmpty, Welcome } from './welcome/welcome';

interface Props {
  cluster?: ClusterState;
  permissions: Permissions;
  file: DroppedFile;
}

/** Shows what needs attention, whether the data is safe, the nodes, and charts of the last hour. */
export function Cluster({ cluster, permissions, file }: Props): JSX.Element {
  const members = cluster?.members ?? [];
  const known = useSafety(cluster);
  // The greeting stays until the user leaves the page, because it has further steps after the first table.
  const { latest: isGreeted } = useLoaded(permissions.may('query') && known.leader ? isEmpty : undefined, []);
  return (
    <main class="stack">
      {isGreeted ? <Welcome members={members} permissions={permissions} file={file} /> : <PageHeader title="Cluster" />}
      {cluster?.error && <Notice tone="bad">{cluster.error}</Notice>}
      {cluster && <Attention cluster={cluster} />}
      {!isGreeted && (
        <SafetyCard known={known}>
          <a class="button" href="#/backup">
            {known.standby ? 'Take over …' : 'Open the timeline'}
          </a>
        </SafetyCard>
      )}
      {!cluster && <Loading>Asking the nodes …</Loading>}
      {members.length > 0 && <Nodes members={members} />}
      <LastHour members={members.filter((member) => member.reachable)} />
    </main>
  );
}

function Nodes({ members }: { members: Member[] }): JSX.Element {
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
    <Card title="Nodes" lead={<Quorum members={members} leader={leader} />}>
      {members.flatMap(({ id, status }) =>
        (status?.store.differences ?? []).map((difference, at) => (
          <Notice key={`${id} ${at}`} tone="warning">
            {id}: {difference}
          </Notice>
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
    </Card>
  );
}

/** A node's role or state, with its colour. */
export function Badge({ text }: { text: string }): JSX.Element {
  return <span class={`badge ${text.toLowerCase().replace(' ', '-')}`}>{text}</span>;
}

/** Shows which node is the leader, and how many voters the cluster can still lose. */
function Quorum({ members, leader }: { members: Member[]; leader?: Member }): JSX.Element {
  const voters = members.filter((member) => member.voter);
  const reachableCount = voters.filter((member) => member.reachable).length;
  const spare = reachableCount - Math.floor(voters.length / 2) - 1;
  const sentences = [
    leader ? `${leader.id} is the leader.` : 'There is no leader.',
    voters.length > 1 && `${reachableCount} of ${voters.length} voters are reachable.`,
    reachableCount < voters.length && leader && (spare > 0 ? `The cluster can lose ${spare} more.` : 'If one more fails, the quorum is lost.'),
  ];
  return <span role="status">{sentences.filter(Boolean).join(' ')}</span>;
}

/** Says when all nodes last had the same data. */
function Attestation({ attestation }: { attestation?: Status['store']['attestation'] }): JSX.Element | null {
  if (!attestation) return null;
  const { different, equal_at, equal_index, inspected_at } = attestation;
  if (different.length || !isKnown(equal_at)) return null;
  const files = isKnown(inspected_at) && ` Their databases were compared in full at ${local(inspected_at)}.`;
  return (
    <p class="hint">
      All nodes had the same results at {local(equal_at)}, up to log entry {equal_index}.{files}
    </p>
  );
}

/** Whether a time is known. Go's zero time stands for an unknown one. */
const isKnown = (time: string) => !time.startsWith('0001');
