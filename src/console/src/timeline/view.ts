/** The period that the timeline shows, and how it is zoomed and moved. All times are in milliseconds. */
import { archivedSpans, type Backups, recentSpan, type Span } from '../backup/backups.ts';

export const SECOND = 1000;
export const MINUTE = 60 * SECOND;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;
export const YEAR = 365 * DAY;

/** The part of the width that stays free after the present, and before the oldest state. */
const MARGIN = 0.02;

/** Returns the view of the last `length` before `now`. */
export function latest(length: number, now: number): Span {
  return { from: now - length * (1 - MARGIN), to: now + length * MARGIN };
}

/** Returns the view of everything that can be restored. */
export function everything(backups: Backups): Span {
  return since([oldest(backups)], backups);
}

/** Returns the time of the oldest state that can be restored, or infinity. */
export function oldest(backups: Backups): number {
  const { store } = backups;
  const states = [...(store?.kept ?? []), ...(store?.points ?? []), ...(store?.full_backups ?? [])];
  return Math.min(...states.flatMap(({ time }) => (time ? Date.parse(time) : [])), ...starts(backups));
}

/** Returns the first view. It leaves out single old states if they would squeeze the continuous range. */
export function firstView(backups: Backups): Span {
  const [all, continuous] = [everything(backups), since(starts(backups), backups)];
  return backups.store?.ranges.length && lengthOf(all) > 3 * lengthOf(continuous) ? continuous : all;
}

export function lengthOf({ from, to }: Span): number {
  return to - from;
}

/** Returns where a time is in a view, from 0 at its left edge to 1 at its right. */
export function placeOf(time: number, view: Span): number {
  return (time - view.from) / lengthOf(view);
}

export function timeAt(place: number, view: Span): number {
  return view.from + place * lengthOf(view);
}

export function contains({ from, to }: Span, time: number): boolean {
  return from <= time && time <= to;
}

/** A change of the view: it becomes `factor` times as long around the place `anchor`, and moves by `shift` widths. */
export interface Move {
  factor?: number;
  anchor?: number;
  shift?: number;
}

/** Moves a view. It stays at least a second long, and within a year or the view `all`, whichever is longer. */
export function moved(view: Span, { factor = 1, anchor = 0.5, shift = 0 }: Move, all: Span, now: number): Span {
  const longest = Math.max(YEAR, lengthOf(all));
  const length = Math.min(Math.max(lengthOf(view) * factor, SECOND), longest);
  const wanted = timeAt(anchor, view) + (shift - anchor) * length;
  const from = Math.min(Math.max(wanted, latest(longest, now).from), latest(length, now).from);
  return { from, to: from + length };
}

function starts(backups: Backups): number[] {
  return [...archivedSpans(backups), recentSpan(backups)].flatMap((span) => span?.from ?? []);
}

function since(times: number[], backups: Backups): Span {
  const now = Date.parse(backups.now);
  return latest(Math.max(now - Math.min(now, ...times), 15 * SECOND) / (1 - 2 * MARGIN), now);
}
