import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { getCurrent } from './api';
import { Chart } from './chart';
import { bytes } from './format';
import { usePolled } from './hooks';
import type { Member } from './members';
import { Card, Notice } from './ui';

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

/** Charts the load of a node. */
export function LastHour({ members }: { members: Member[] }): JSX.Element | null {
  const [chosen, setChosen] = useState('');
  const node = members.find((member) => member.id === chosen) ?? members.find((member) => member.leader) ?? members[0];
  const path = `metrics/hour?node=${encodeURIComponent(node?.id ?? '')}`;
  const { value: hour, error } = usePolled(async () => (node ? getCurrent<Hour>(path) : undefined), 10, path);
  if (error) return <Notice tone="bad">{error}</Notice>;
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
  const picker = (
    <label>
      Node{' '}
      <select value={node.id} onChange={(event) => setChosen(event.currentTarget.value)}>
        {members.map(({ id }) => (
          <option key={id} value={id}>
            {id}
          </option>
        ))}
      </select>
    </label>
  );
  return (
    <Card title="The last hour" controls={members.length > 1 && picker}>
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
    </Card>
  );
}
