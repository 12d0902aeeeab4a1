import type { JSX } from 'preact';
import { local, sentence } from './format';
import type { ClusterState, Health, Problem } from './members';
import { routeUrl } from './route';
import { Notice, type Tone } from './ui';

/** The severities, the most urgent first. */
const SEVERITIES: Problem['severity'][] = ['error', 'warning', 'advice'];

const SEVERITY_TEXTS: Record<Problem['severity'], [Tone, string]> = {
  error: ['bad', 'an error'],
  warning: ['warning', 'a warning'],
  advice: ['neutral', 'advice'],
};

interface Report {
  id: string;
  health: Health;
}

/** A problem, with the nodes that report it. */
interface Merged extends Problem {
  nodes: string[];
}

/** Lists the problems that the nodes report for an operator to act on, with links to the remedies. */
export function Attention({ cluster: { own, members, outsider, standby } }: { cluster: ClusterState }): JSX.Element {
  const reports: Report[] = outsider ? [{ id: own ?? 'this node', health: outsider }, ...members] : members;
  const problems = merge(reports);
  // Without the id of the node that serves this page, we can't tell whether that node is among the members, and
  // therefore don't claim that all is well.
  const isCalm =
    own !== undefined &&
    (!outsider || !!standby) &&
    reports.every(({ health }) => 'ready' in health && health.ready) &&
    problems.every(({ severity }) => severity === 'advice');
  return (
    <section class="attention" aria-label="What needs attention" aria-live="polite">
      {isCalm && <Notice tone="good">Nothing has failed.</Notice>}
      <ul class="plain">
        {problems.map((problem) => (
          <Item key={`${problem.kind} ${problem.text}`} problem={problem} />
        ))}
        {reports.map(({ id, health }) => {
          const text = 'unknown' in health ? `The health of ${id} is unknown: ${health.unknown}.` : `${id} is not ready.`;
          const isUnexplained = 'unknown' in health || (!health.ready && !health.problems.length);
          return (
            isUnexplained && (
              <li key={id}>
                <Notice tone="neutral">{text}</Notice>
              </li>
            )
          );
        })}
      </ul>
    </section>
  );
}

function Item({ problem: { severity, text, since, help, nodes } }: { problem: Merged }): JSX.Element {
  const [tone, what] = SEVERITY_TEXTS[severity];
  const who = nodes.length > 1 ? `Nodes ${new Intl.ListFormat('en').format(nodes)} report` : `Node ${nodes[0]} reports`;
  return (
    <li>
      <Notice tone={tone} isQuiet>
        {sentence(text)} {help && <a href={routeUrl('help', help)}>What to do</a>}
        <small>
          {who} this as {what}.{since && severity !== 'advice' && ` It began at ${local(since)}.`}
        </small>
      </Notice>
    </li>
  );
}

/** Merges equal problems of several nodes, and puts the most urgent first. */
function merge(reports: Report[]): Merged[] {
  const rank = ({ severity }: Problem) => SEVERITIES.indexOf(severity);
  const merged = new Map<string, Merged>();
  for (const { id, health } of reports) {
    for (const problem of 'problems' in health ? health.problems : []) {
      const key = `${problem.kind} ${problem.text}`;
      const known = merged.get(key) ?? { ...problem, nodes: [] };
      known.nodes.push(id);
      if (rank(problem) < rank(known)) known.severity = problem.severity;
      if (problem.since && (!known.since || Date.parse(problem.since) < Date.parse(known.since))) known.since = problem.since;
      merged.set(key, known);
    }
  }
  return [...merged.values()].sort((one, other) => rank(one) - rank(other));
}
