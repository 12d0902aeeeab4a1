import { useEffect, useRef, useState } from 'preact/hooks';
import { local } from './format';
import { useEffectEvent } from './hooks';
import type { Permissions } from './permissions';
import { type RecoveryPoint, restoreUrl, TimeInput } from './recovery-point';
import { Restore } from './restore';
import { Loading, Notice, PageHeader } from './ui';
import { Item } from './write';
import { chosenWrite, find, type Found, type Filter, rangeTarget, type Write } from './writes';

const NO_FILTER: Filter = { text: '', table: '', rows: '', counted: 'changed' };

/** Quick filters for the statements behind most mistakes. */
const QUICK_FILTERS = ['DELETE', 'UPDATE', 'DROP'];

/** Delay between typing and searching. */
const DEBOUNCE_MS = 250;

interface Props {
  hidden: boolean;
  /** What to undo or restore, as a query string of `/db/restore`. If it is empty, the page lists writes. */
  chosen: string;
  /** The write that was last chosen on the timeline. `chosen` may refer to it, although the list lacks it. */
  timelineWrite?: Write;
  permissions: Permissions;
  onTimeTravel: (point: RecoveryPoint) => void;
}

/**
 * Lists writes, and undoes them. The component stays mounted while another page is shown, so that it keeps its results.
 */
export function WriteList({ hidden, chosen, timelineWrite, permissions: { may, lacks }, onTimeTravel }: Props) {
  const [filter, setFilter] = useState(NO_FILTER);
  const [found, setFound] = useState<Found>();
  const [error, setError] = useState('');
  const searchRef = useRef<AbortController>(undefined);
  const [isSearching, setSearching] = useState(false);
  const isList = !hidden && !chosen && may('query');

  const search = async (from: Found) => {
    searchRef.current?.abort();
    const { signal } = (searchRef.current = new AbortController());
    setError('');
    setSearching(true);
    await find(filter, from, signal, setFound).catch(({ message }: Error) => signal.aborted || setError(message));
    if (!signal.aborted) setSearching(false);
  };
  const refresh = () => search({ writes: [] });
  const searchSoon = useEffectEvent(() => {
    const timer = setTimeout(refresh, found ? DEBOUNCE_MS : 0);
    return () => {
      clearTimeout(timer);
      searchRef.current?.abort();
    };
  });
  // Compare filters by value, so that a new but equal filter object doesn't start a new search.
  const filterKey = JSON.stringify(filter);
  useEffect(() => (isList ? searchSoon() : undefined), [isList, filterKey]);

  const change = (changes: Partial<Filter>) => setFilter({ ...filter, ...changes });
  const isFiltered = !!(filter.text || filter.table || filter.from);
  const range = isFiltered && may('restore') && !isSearching && found && rangeTarget(found.writes, filter);
  return (
    <main hidden={hidden}>
      {chosen ? (
        <PageHeader title={new URLSearchParams(chosen).has('write') ? 'Undo' : 'Compare and roll back'} lead="Nothing changes until you confirm." />
      ) : (
        <PageHeader title="Recent writes" lead="If data is wrong or missing, find the write that caused it, and undo it. Later writes are kept." />
      )}
      {lacks('restore') && <Notice tone="neutral">To bring rows back, your user also needs {lacks('restore')}.</Notice>}
      {chosen && may('timeTravel') && (
        <Restore
          key={chosen}
          target={chosen}
          write={chosenWrite([...(found?.writes ?? []), ...(timelineWrite ? [timelineWrite] : [])], chosen)}
          mayRestore={may('restore')}
        />
      )}
      <div hidden={!isList}>
        <FilterForm filter={filter} onChange={change} />
        {found?.writes.some(({ before }) => !before) && <TooOld />}
        {range && (
          <p>
            <a href={restoreUrl(range)}>Undo these {found.writes.length} writes, and all between them …</a>
          </p>
        )}
        {isList && !found && !error && <Loading>Reading the log …</Loading>}
        <ol class="writes" aria-busy={isSearching}>
          {found?.writes.map((write) => (
            <Item
              key={write.before ?? write.index}
              write={write}
              onTable={(table) => change({ table })}
              onTimeTravel={may('timeTravel') ? onTimeTravel : undefined}
              mayUndo={may('restore')}
            />
          ))}
        </ol>
        {error && <Notice tone="bad">{error}</Notice>}
        <p class="bar" role="status">
          <button type="button" onClick={refresh}>
            Refresh
          </button>
          {isSearching ? (
            'Searching …'
          ) : found?.next ? (
            <button type="button" onClick={() => search(found)}>
              Older writes
            </button>
          ) : (
            found?.known_since && `${found.writes.length ? 'No more writes' : 'No matching writes'} since ${local(found.known_since)}.`
          )}
        </p>
      </div>
    </main>
  );
}

function FilterForm({ filter, onChange }: { filter: Filter; onChange: (changes: Partial<Filter>) => void }) {
  const { text, table, from, until, rows, counted } = filter;
  return (
    <form class="bar write-filter" role="search" onSubmit={(event) => event.preventDefault()}>
      <input
        type="search"
        placeholder="Find in the SQL"
        aria-label="Find in the SQL"
        value={text}
        onInput={(event) => onChange({ text: event.currentTarget.value })}
      />
      {QUICK_FILTERS.map((word) => (
        <button key={word} type="button" aria-pressed={text === word} onClick={() => onChange({ text: text === word ? '' : word })}>
          {word}
        </button>
      ))}
      <details open={!!(table || rows || from || until) || matchMedia('(min-width: 40rem)').matches}>
        <summary>Table, rows and time</summary>
        <div class="bar">
          <label>
            Table <input size={12} value={table} onInput={(event) => onChange({ table: event.currentTarget.value })} />
          </label>
          <label>
            More than{' '}
            <input
              type="number"
              min="0"
              class="count"
              value={rows}
              onInput={(event) => onChange({ rows: event.currentTarget.value })}
            />{' '}
            rows
          </label>
          <select
            aria-label="Which rows count"
            value={counted}
            onChange={(event) => onChange({ counted: event.currentTarget.value as Filter['counted'] })}
          >
            <option>changed</option>
            <option>deleted</option>
          </select>
          <label>
            From <TimeInput time={from} onPick={(from) => onChange({ from })} />
          </label>
          <label>
            until <TimeInput time={until} onPick={(until) => onChange({ until })} />
          </label>
        </div>
      </details>
    </form>
  );
}

function TooOld() {
  return (
    <Notice tone="warning">
      The writes that have no button are too old to be undone. To reach further back in future, raise <code>-recent-past</code>, or keep a log archive
      with <code>-backup</code>.
    </Notice>
  );
}
