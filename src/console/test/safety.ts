/** Checks the answer to "is my data safe?". */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Store } from '../src/backup/backups.ts';
import { assess } from '../src/backup/safety.ts';
import type { Member } from '../src/members.ts';

const NOW = '2026-12-21T14:00:00Z';
const STORE: Store = {
  location: 's3://b/p', has_archive: true, unsaved_seconds: 0, checked_at: '2026-12-21T13:00:00Z', check_error: '', error: '',
  ranges: [{ from: { at: 'a/1', time: '2026-12-14T14:00:00Z' }, to: { at: 'a/9', time: NOW } }],
  gaps: [],
  kept: [],
  base_backups: [],
  points: [],
  full_backups: [],
  full_backup_count: 0,
};

function leader(uploads: object | null = {}, ...kinds: string[]): Member {
  const problems = kinds.map((kind) => ({ kind, severity: 'warning', text: kind }));
  return { status: { auto_backups: uploads }, health: { ready: true, problems } } as Member;
}

/** Returns the headline, and the emphasized parts of the facts. */
function answer(store: Partial<Store> | null, member?: Member): string {
  const { headline, facts } = assess({ now: NOW, recent_from: null, events: [], changes: null, store: store && { ...STORE, ...store } }, member);
  return [headline, ...facts.map(([, value]) => value)].join(' | ');
}

test('the answer has the loss, the reach and the last check', () => {
  assert.equal(answer({}, leader()), 'Your data is safe. | nothing | 7 days | 60 minutes ago');
  assert.equal(answer({}, leader({ age_of_unsaved_writes: '3.2s' })), 'Your data is safe. | 4 seconds | 7 days | 60 minutes ago');
  assert.equal(answer(null, leader(null)), 'This database has no backups. | everything | no earlier state');
  assert.match(answer({ ranges: [], checked_at: null, unsaved_seconds: 2 }, leader()), /^The first backup is on its way\. \| everything/);
  assert.match(answer({ ranges: [], checked_at: null }, leader()), /^Backups begin with the first write\. \| nothing/);
  assert.match(answer({ ranges: [] }, leader()), /^The store has no backup of this database\. \| everything/);
  assert.match(answer({ ranges: [], full_backup_count: 1 }, leader()), /^The store has no log archive\. \| an unknown amount/);
  assert.match(answer({}, leader({}, 'backups_not_current')), /^A recovery wouldn't take this cluster\. \| an unknown amount/);
  assert.match(answer({ ranges: [], error: 'denied' }, leader()), /can't be read\. \| an unknown amount \| an unknown time/);
});

test('any doubt keeps the answer from saying safe', () => {
  const kinds = ['backup_store_lost', 'backups_not_current', 'backup_damaged', 'archive_fails', 'backups_fail', 'backups_behind', 'backup_checks_fail', 'archive_gap'];
  const leaders = [undefined, leader(null), leader({ standing: 'conflict' }), leader({ age_of_unsaved_writes: '1m1s' }), { ...leader(), health: { unknown: 'timeout' } }];
  for (const member of [...leaders, ...kinds.map((kind) => leader({}, kind))]) assert.doesNotMatch(answer({}, member), /safe/);
  const stores: Partial<Store>[] = [{ checked_at: null }, { check_error: 'wrong' }, { gaps: [{ from: NOW, to: NOW }] }, { has_archive: false, unsaved_seconds: 5 }];
  for (const store of stores) assert.doesNotMatch(answer(store, leader()), /safe/);
});
