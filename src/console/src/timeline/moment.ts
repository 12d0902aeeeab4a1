/** The moment that is chosen on the timeline, and how it is written in the URL. */
import { routeUrl } from '../route';

export interface Moment {
  /** Milliseconds since 1970. */
  time: number;
  /** The value of the parameter `at` for a named or kept state. */
  at?: string;
  /** The index of the write at `time`. The moment is then right before that write. */
  write?: number;
}

export function momentUrl(moment?: Moment): string {
  if (!moment) return routeUrl('backup');
  const { time, at, write } = moment;
  const parameters = Object.entries({ time: new Date(time).toISOString(), at, write });
  return routeUrl('backup', '', parameters.flatMap(([name, value]) => (value === undefined ? [] : [[name, `${value}`]])));
}

export function momentOf(parameters: URLSearchParams): Moment | undefined {
  const time = Date.parse(parameters.get('time') ?? '');
  if (Number.isNaN(time)) return undefined;
  return { time, at: parameters.get('at') ?? undefined, write: Number(parameters.get('write')) || undefined };
}

export function isSame(one: Moment, other?: Moment): boolean {
  return one.time === other?.time && one.at === other.at && one.write === other.write;
}
