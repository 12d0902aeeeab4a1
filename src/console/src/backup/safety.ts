/** Decides what the console answers to "is my data safe?". It says "safe" only if it knows of no doubt. */
import { dayAndClock, lengthOfTime, plural, secondsOf } from '../format.ts';
import type { Member, Problem } from '../members';
import type { Tone } from '../ui';
import { type Backups, recentSpan, type Store } from './backups.ts';

/** A sentence in three parts, of which the middle one is emphasized. */
export type Fact = [before: string, value: string, after: string];

export interface Safety {
  tone: Tone;
  headline: string;
  facts: Fact[];
  /** What the leader reports about the backups, and why the store can't be read. */
  reasons: Pick<Problem, 'text' | 'help'>[];
  /** Whether a recovery would take another cluster, or the store has been replaced. A promotion ends that. */
  needsPromotion: boolean;
}

/** The headline for each problem of the backups, the worst first. */
const PROBLEMS: [kind: string, tone: Tone, headline: string][] = [
  ['backup_store_lost', 'bad', 'The store of the backups has vanished.'],
  ['backups_not_current', 'bad', "A recovery wouldn't take this cluster."],
  ['backup_damaged', 'bad', 'A backup is damaged.'],
  ['archive_fails', 'bad', 'Backups are failing.'],
  ['backups_fail', 'bad', 'Backups are failing.'],
  ['backups_behind', 'warning', 'Backups are falling behind.'],
  ['backup_checks_fail', 'warning', "The backups can't be checked."],
  ['archive_gap', 'warning', 'Some recovery points are lost.'],
];

/** The age of an unsaved write from which a log archive counts as late, unless its interval is longer. */
const LATE_SECONDS = 60;

const IF_LOST = 'If all nodes were lost now, you would lose';

/** `leader` is missing if there is none, or if this node can't reach it. */
export function assess(backups: Backups, leader?: Member): Safety {
  const { store } = backups;
  const uploads = leader?.status?.auto_backups;
  if (!store) return withoutStore(backups, !!uploads);

  const reported = leader && 'problems' in leader.health ? leader.health.problems : undefined;
  const problems = PROBLEMS.flatMap(([kind]) => reported?.filter((problem) => problem.kind === kind) ?? []);
  const kinds = new Set(problems.map(({ kind }) => kind));
  if (['behind', 'conflict', 'set_aside'].includes(uploads?.standing ?? '')) kinds.add('backups_not_current');
  const needsPromotion = kinds.has('backups_not_current') || kinds.has('backup_store_lost');
  const unsaved = uploads?.age_of_unsaved_writes ? secondsOf(uploads.age_of_unsaved_writes) : store.unsaved_seconds;
  const isEmpty = !store.error && !store.ranges.length && !store.full_backup_count;
  const isWritten = !!(backups.recent_from || backups.changes?.periods.length || store.checked_at || unsaved);
  // The leader takes up to a minute to notice that objects are gone, and counts the writes in them as saved until then.
  const hasVanished = isEmpty && isWritten && (!!store.checked_at || !(store.unsaved_seconds || unsaved));
  const lacksArchive = store.has_archive && !store.error && !isEmpty && !store.ranges.length;

  const verdict = (): [Tone, string] => {
    const [, tone, headline] = PROBLEMS.find(([kind]) => kinds.has(kind)) ?? [];
    if (tone === 'bad') return [tone, headline!];
    if (store.error) return ['bad', "The store of the backups can't be read."];
    if (hasVanished) return ['bad', 'The store has no backup of this database.'];
    if (leader?.status && !uploads) return ['bad', 'The leader makes no backups.'];
    if (tone) return [tone, headline!];
    if (!reported) return ['warning', "The backups can't be confirmed without the leader."];
    if (isEmpty) return ['neutral', isWritten ? 'The first backup is on its way.' : 'Backups begin with the first write.'];
    if (lacksArchive) return ['warning', 'The store has no log archive.'];
    if (store.check_error) return ['warning', 'The last check of the backups has failed.'];
    if (store.gaps.length) return ['warning', 'Some recovery points are lost.'];
    if (!store.has_archive && unsaved) return ['neutral', 'Your data is backed up, except for the newest writes.'];
    if (unsaved > LATE_SECONDS) return ['warning', 'The newest writes are not backed up yet.'];
    return store.checked_at ? ['good', 'Your data is safe.'] : ['neutral', 'Your data is backed up, but not checked yet.'];
  };
  const loss = (): Fact => {
    if (needsPromotion) return [IF_LOST, 'an unknown amount', "until a person says which backups count."];
    if (store.error || lacksArchive || kinds.has('backup_damaged')) return [IF_LOST, 'an unknown amount', "because the backups can't be confirmed."];
    if (isEmpty) return isWritten ? [IF_LOST, 'everything', 'until the store has a backup.'] : [IF_LOST, 'nothing', 'because nothing was written yet.'];
    if (leader?.status && !uploads) return [IF_LOST, 'all writes', 'since this leader took over.'];
    if (!unsaved) return [IF_LOST, 'nothing', 'because the store has every write.'];
    return [IF_LOST, lengthOfTime(unsaved, Math.ceil), 'of the newest writes.'];
  };

  const [tone, headline] = verdict();
  const errors = [store.error, store.check_error].filter((error) => error && !problems.some(({ text }) => text.includes(error)));
  const reasons = [...problems, ...errors.map((text) => ({ text }))];
  return { tone, headline, facts: [loss(), reach(backups, store), check(backups, store)], reasons, needsPromotion };
}

function withoutStore(backups: Backups, hasLeaderBackups: boolean): Safety {
  const common = { reasons: [], needsPromotion: false };
  if (hasLeaderBackups) {
    const reasons = [{ text: 'the leader makes backups, but they end if this node takes over. Give all nodes the same flag' }];
    return { ...common, tone: 'warning', headline: 'This node has no settings for backups.', facts: [recentReach(backups)], reasons };
  }
  const facts: Fact[] = [[IF_LOST, 'everything', 'because only the nodes have the data.'], recentReach(backups)];
  return { ...common, tone: 'warning', headline: 'This database has no backups.', facts };
}

function reach(backups: Backups, store: Store): Fact {
  const { ranges, kept, full_backups: full, full_backup_count: count } = store;
  if (store.error) return ['You can go back', 'an unknown time', 'until the store answers again.'];
  if (ranges[0]) {
    const from = Date.parse(ranges[0].from.time);
    const gaps = store.gaps.length;
    // A new timeline, as after a recovery, begins a new range too.
    const breaks = ranges.length - 1 - gaps;
    const holes = [...(gaps ? [plural(gaps, 'gap')] : []), ...(breaks > 0 ? [plural(breaks, 'interruption')] : [])].join(' and ');
    const older = kept.filter(({ time }) => Date.parse(time) < from).length;
    const rest = `${holes && `, except in ${holes}`}${older ? `, and to ${plural(older, 'older state')}` : ''}`;
    return ['You can go back', ago(backups, from), `to any time since ${dayAndClock(from, 'minute')}${rest}.`];
  }
  if (!count) return recentReach(backups);
  const newest = full[0]?.time ? `${count > 1 ? 'the newest ' : ''}from ${dayAndClock(Date.parse(full[0].time), 'minute')}` : 'in the store';
  return ['You can go back to', plural(count, 'full backup'), `${newest}.`];
}

function recentReach(backups: Backups): Fact {
  const span = recentSpan(backups);
  if (!span) return ['You can go back to', 'no earlier state', 'because this node has none.'];
  return ['You can go back', ago(backups, span.from), "with what this node's own disk has."];
}

function check(backups: Backups, { checked_at: at }: Store): Fact {
  if (!at) return ['The backups were', 'not checked yet', 'but the leader reads the first one back.'];
  const time = Date.parse(at);
  return ['The backups were last checked', `${ago(backups, time)} ago`, `on ${dayAndClock(time, 'minute')}.`];
}

function ago({ now }: Backups, time: number): string {
  return lengthOfTime((Date.parse(now) - time) / 1000);
}
