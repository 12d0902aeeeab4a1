/** Checks the bars, the landmarks and the zoom of the timeline. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Period } from '../src/backup/backups.ts';
import { barsOf } from '../src/timeline/bars.ts';
import { landmarksOf } from '../src/timeline/landmarks.ts';
import { DAY, latest, lengthOf, moved, SECOND, timeAt, YEAR } from '../src/timeline/view.ts';

const time = (seconds: number): string => new Date(seconds * SECOND).toISOString();
const deletion = { index: 7, time: time(25), rows: 5000 };
const PERIOD: Period = { from: time(0), to: time(40), writes: 401, changed: 5400, deleted: 5000, largest: deletion, largest_deletion: deletion };

test('a mass deletion keeps its time, and the other rows are spread over their period', () => {
  const bars = barsOf([PERIOD], { from: 0, to: 60 * SECOND }, 6);
  assert.deepEqual(bars.map(({ written, deleted }) => [written, deleted]), [[100, 0], [100, 0], [100, 5000], [100, 0], [0, 0], [0, 0]]);
  assert.ok(bars[0]!.isAverage);
});

test('a bar that holds a whole period is exact', () => {
  assert.deepEqual(barsOf([PERIOD], { from: 0, to: 60 * SECOND }, 1), [{ from: 0, to: 60 * SECOND, written: 400, deleted: 5000, isAverage: false }]);
});

test('only a write that is much larger than the usual ones is a landmark', () => {
  const labels = (...periods: Period[]): string[] =>
    landmarksOf({ now: time(60), recent_from: null, store: null, events: [], changes: { from: null, periods } }).map(({ label }) => label);
  assert.deepEqual(labels(PERIOD), ['5,000 rows deleted']);
  const purges = [1, 2, 3, 4, 5].map((index): Period => ({ ...PERIOD, largest: null, largest_deletion: { index, time: time(index), rows: 900 } }));
  assert.deepEqual(labels(...purges), []);
  assert.deepEqual(labels(...purges, PERIOD), ['5,000 rows deleted']);
});

test('a zoom keeps its anchor, and ends at a second, at a year and at the present', () => {
  const now = 50 * YEAR;
  const view = latest(DAY, now);
  assert.equal(timeAt(0.25, moved(view, { factor: 0.5, anchor: 0.25 }, view, now)), timeAt(0.25, view));
  assert.equal(lengthOf(moved(view, { factor: 1e-9 }, view, now)), SECOND);
  assert.equal(lengthOf(moved(view, { factor: 1e9 }, view, now)), YEAR);
  assert.deepEqual(moved(view, { shift: 3 }, view, now), view);
});
