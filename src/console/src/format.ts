/** Formats numbers, times and durations for display. */

/** Formats a number of bytes. */
export function bytes(count: number): string {
  const units = ['bytes', 'kB', 'MB', 'GB', 'TB'];
  const power = count < 1000 ? 0 : Math.min(Math.floor(Math.log10(count) / 3), units.length - 1);
  return `${(count / 1000 ** power).toLocaleString('en', { maximumSignificantDigits: 3 })} ${units[power]}`;
}

/** Formats a count, such as `1 row` or `2,000 rows`. */
export function plural(count: number, thing: string): string {
  return `${count.toLocaleString('en')} ${thing}${count === 1 ? '' : 's'}`;
}

/** Shortens a duration of Go, such as `26h3m12.5s`, to its two largest parts. */
export function duration(text: string): string {
  const parts = text.match(/[\d.]+[a-zµ]+/g) ?? [text];
  const whole = (part: string) => part.replace(/\.\d+/, '');
  const hours = /^(\d+)h$/.exec(parts[0]!);
  if (hours && Number(hours[1]) >= 48) return `${Math.floor(Number(hours[1]) / 24)} days`;
  return parts.slice(0, 2).map(whole).join(' ');
}

/** Formats an age that `/status` gives as a duration, or as `never`. */
export function age(text: string): string {
  return text === 'never' ? text : `${duration(text)} ago`;
}

/** Returns the seconds in a duration of Go. */
export function secondsOf(text: string): number {
  const units: Record<string, number> = { h: 3600, m: 60, s: 1, ms: 1e-3 };
  return [...text.matchAll(/([\d.]+)([a-zµ]+)/g)].reduce((sum, [, count, unit]) => sum + Number(count) * (units[unit!] ?? 0), 0);
}

/** Formats a length of time in words, such as `3 days`. It has at least two of its unit, so that rounding loses little. */
export function lengthOfTime(seconds: number, round: (count: number) => number = Math.floor): string {
  const units: [string, number][] = [['year', 365 * 86_400], ['day', 86_400], ['hour', 3600], ['minute', 60]];
  const [name, size] = units.find(([, size]) => seconds >= 2 * size) ?? ['second', 1];
  const count = round(seconds / size);
  return count > 0 ? plural(count, name) : 'a moment';
}

/** Formats milliseconds since 1970 as a time of day in the user's time zone. */
export function clock(time: number, precision: 'minute' | 'second' | 'millisecond' = 'second'): string {
  const second = precision === 'minute' ? undefined : '2-digit';
  const fractionalSecondDigits = precision === 'millisecond' ? 3 : undefined;
  return new Date(time).toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit', second, fractionalSecondDigits });
}

/** Formats a date, with its year only if that was long ago. */
export function day(time: number): string {
  const year = Math.abs(Date.now() - time) > 180 * 86_400_000 ? 'numeric' : undefined;
  return new Date(time).toLocaleDateString('en', { year, month: 'short', day: 'numeric' });
}

export function dayAndClock(time: number, precision?: Parameters<typeof clock>[1]): string {
  return `${day(time)}, ${clock(time, precision)}`;
}

/** Formats a time in the user's time zone, without the date if it is today. Any other text stays as it is. */
export function local(time: string): string {
  if (!/^\d{4}-.*(Z|[+-]\d\d:\d\d)$/.test(time)) return time;
  const date = new Date(time);
  return (date.toDateString() === new Date().toDateString() ? clock : dayAndClock)(date.getTime());
}

/** Turns a message of the node into a sentence, with local times, and without its advice for users of the shell. */
export function sentence(text: string): string {
  const own = text.replace(/ \(\.promote[^)]*\)/, '').replace(/(?<![\w/"])\d{4}-\d\d-\d\dT[\d:.]+Z/g, local);
  return capitalize(own).replace(/(?<![.?!])$/, '.');
}

export function capitalize(text: string): string {
  return text.replace(/^./, (first) => first.toUpperCase());
}
