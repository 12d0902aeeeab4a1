import { useEffect, useRef, useState } from 'preact/hooks';
import type { Lacks } from './api';
import { useEffectEvent } from './hooks';
import { local, TimeInput, type View } from './moment';
import { Restore } from './restore';
import { Item } from './write';
import { find, type Found, target, type Wish } from './writes';

const ANY: Wish = { text: '', table: '', rows: '', counted: 'changed' };

/** Words to look for after a mistake. */
const MISTAKES = ['DELETE', 'UPDATE', 'DROP'];

/** How long to wait until somebody has typed more, in milliseconds. */
const TYPING = 250;

interface Props {
  hidden: boolean;
  /** What is being taken back, as a query string of `/db/restore`. If it is empty, the page lists what was written. */
  chosen: string;
  lacks?: Lacks;
  onLook: (view: View) => void;
}

/** Lists what was written, and takes it back. It stays on the page while another one is shown, and so keeps what was found. */
export function Past({ hidden, chosen, lacks, onLook }: Props) {
  const [wish, setWish] = useState(ANY);
  const [found, setFound] = useState<Found>();
  const [error, setError] = useState('');
  const searchRef = useRef<AbortController>(undefined);
  const [isLooking, setLooking] = useState(false);
  const isList = !hidden && !chosen && !!lacks && !lacks['/db/log'];

  const look = async (from: Found) => {
    searchRef.current?.abort();
    const { signal } = (searchRef.current = new AbortController());
    setError('');
    setLooking(true);
    await find(wish, from, signal, setFound).catch(({ message }: Error) => signal.aborted || setError(message));
    if (!signal.aborted) setLooking(false);
  };
  const again = () => look({ writes: [] });
  const lookSoon = useEffectEvent(() => {
    const timer = setTimeout(again, found ? TYPING : 0);
    return () => {
      clearTimeout(timer);
      searchRef.current?.abort();
    };
  });
  // An equal wish starts no new search.
  const wished = JSON.stringify(wish);
  useEffect(() => (isList ? lookSoon() : undefined), [isList, wished]);

  const change = (changes: Partial<Wish>) => setWish({ ...wish, ...changes });
  const needed = lacks?.['/db/restore'];
  return (
    <main hidden={hidden}>
      <h1>What happened</h1>
      {needed && (
        <p class="warning">
          To take something back, your user also needs the permission{needed.length > 1 && 's'} {needed.join(' and ')}.
        </p>
      )}
      {lacks && chosen && !needed && (
        <Restore key={chosen} target={chosen} write={found?.writes.find((write) => target(write) === chosen)} />
      )}
      <div hidden={!isList}>
        <p>
          This is what was written, the newest first. Is something wrong or gone? Find the write that did it, and take it back. What
          others have written since stays.
        </p>
        <Search wish={wish} onChange={change} />
        {found?.writes.some(({ before }) => !before) && <NoHistory />}
        <ol class="writes" aria-busy={isLooking}>
          {found?.writes.map((write) => (
            <Item
              key={write.index}
              write={write}
              onTable={(table) => change({ table })}
              onLook={lacks?.['/db/query/past'] ? undefined : onLook}
              isOffered={!needed}
            />
          ))}
        </ol>
        {error && <p class="bad">{error}</p>}
        <p class="bar" role="status">
          <button type="button" onClick={again}>
            Look again
          </button>
          {isLooking ? (
            'Looking …'
          ) : found?.next ? (
            <button type="button" onClick={() => look(found)}>
              Older writes
            </button>
          ) : (
            found?.known_since && `${found.writes.length ? 'That is all' : 'Nothing was found'} since ${local(found.known_since)}.`
          )}
        </p>
      </div>
    </main>
  );
}

function Search({ wish, onChange }: { wish: Wish; onChange: (changes: Partial<Wish>) => void }) {
  const { text, table, from, until, rows, counted } = wish;
  return (
    <form class="bar" role="search" onSubmit={(event) => event.preventDefault()}>
      <input
        type="search"
        placeholder="Find in the SQL"
        aria-label="Find in the SQL"
        value={text}
        onInput={(event) => onChange({ text: event.currentTarget.value })}
      />
      {MISTAKES.map((word) => (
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
            onChange={(event) => onChange({ counted: event.currentTarget.value as Wish['counted'] })}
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

function NoHistory() {
  return (
    <p class="warning">
      What has no button can't be taken back, because there is no history of it. Automatic backups keep one if their file has{' '}
      <code>history</code>.
    </p>
  );
}
