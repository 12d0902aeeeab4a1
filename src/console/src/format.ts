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

/** Formats a time in the user's time zone, without the date if it is today. Any other text stays as it is. */
export function local(time: string): string {
  if (!/^\d{4}-.*(Z|[+-]\d\d:\d\d)$/.test(time)) return time;
  const date = new Date(time);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
}

export function capitalize(text: string): string {
  return text.replace(/^./, (first) => first.toUpperCase());
}
