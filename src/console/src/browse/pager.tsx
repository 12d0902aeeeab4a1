import { local, plural } from '../format';
import type { Measured } from '../measure';
import type { Page } from './page';
import type { Position } from './view';

interface Props {
  /** Undefined while the page loads, and after an error. */
  page?: Page;
  isFailed: boolean;
  count?: Measured<number>;
  isFiltered: boolean;
  onGo: (position?: Position) => void;
}

/** Shows the range of the displayed rows, and the buttons for paging. */
export function Pager({ page, isFailed, count, isFiltered, onGo }: Props) {
  // Use `aria-disabled`, because a button that becomes `disabled` loses the keyboard focus.
  const button = (name: string, isEnabled: boolean, position?: Position) => (
    <button type="button" aria-disabled={!isEnabled} onClick={() => isEnabled && onGo(position)}>
      {name}
    </button>
  );
  return (
    <nav class="bar pager" aria-label="Paging">
      <span role="status">{page ? describe(page, count, isFiltered) : !isFailed && 'Loading …'}</span>
      {button('First', isFailed || !!page?.previous)}
      {button('Previous', !!page?.previous, page?.previous)}
      {button('Next', !!page?.next, page?.next)}
      {button('Last', !!page?.next, { page: 'last' })}
    </nav>
  );
}

function describe({ rows, skipped, total }: Page, count: Measured<number> | undefined, isFiltered: boolean): string {
  if (total === 0) return isFiltered ? 'No rows match.' : 'There are no rows.';
  if (!rows.length) return 'There are no more rows.';
  const range = `${(skipped + 1).toLocaleString('en')}–${(skipped + rows.length).toLocaleString('en')}`;
  const all = total ?? count?.value;
  // The count may be too low, because other clients may have added rows since it was taken.
  if (all === undefined || all < skipped + rows.length) return `Rows ${range}`;
  const when = total === undefined && count?.earlier ? ` (counted at ${local(count.earlier)})` : '';
  return `${range} of ${plural(all, isFiltered ? 'matching row' : 'row')}${when}`;
}
