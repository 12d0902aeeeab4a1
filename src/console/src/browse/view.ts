/** What the table browser shows, and how that is written in the URL. */
import { pointOf, pointParameters, type RecoveryPoint } from '../recovery-point';
import { type Route, routeUrl } from '../route';
import type { Filter } from './filter';

export interface View {
  table: string;
  point?: RecoveryPoint;
  sort?: { column: string; isUp: boolean };
  filters?: Filter[];
  position?: Position;
}

/**
 * Identifies a page of rows. With a cursor (`after` or `before`), the page begins or ends next to the cursor's row, and
 * `page` is only used to number the rows.
 */
export interface Position {
  page: number | 'last';
  after?: string;
  before?: string;
}

export function browseUrl({ table, point, sort, filters = [], position }: View): string {
  return routeUrl('browse', table, [
    ...pointParameters(point),
    ...filters.flatMap(({ column, operator, value }) => Object.entries({ where: column, op: operator, value })),
    ...(sort ? [[sort.isUp ? 'asc' : 'desc', sort.column]] : []),
    ...Object.entries(position ?? {}).flatMap(([name, value]) => (value === undefined ? [] : [[name, `${value}`]])),
  ]);
}

export function viewOf({ name, parameters }: Route): View {
  const optional = (name: string) => parameters.get(name) ?? undefined;
  const sorted = optional('asc') ?? optional('desc');
  const page = optional('page') ?? '';
  return {
    table: name,
    point: pointOf(parameters),
    sort: sorted === undefined ? undefined : { column: sorted, isUp: parameters.has('asc') },
    filters: parameters.getAll('where').map((column, at) => ({
      column,
      operator: parameters.getAll('op')[at] ?? 'eq',
      value: parameters.getAll('value')[at] ?? '',
    })),
    position: /^(last|[1-9]\d{0,11})$/.test(page)
      ? { page: page === 'last' ? page : Number(page), after: optional('after'), before: optional('before') }
      : undefined,
  };
}
