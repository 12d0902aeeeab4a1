import { SquareTerminal } from 'lucide-preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { query, type Result, run, runAt, type Source } from './api';
import { type Catalog, readCatalog } from './catalog';
import { type Editor, type Names, SqlEditor } from './editor';
import { type Polled, useStored } from './hooks';
import { Banner, type RecoveryPoint, PointPicker } from './recovery-point';
import { ResultView } from './results';
import { writesAllRows } from './statements';
import { TableList } from './tables';
import { Empty, Notice, PageHeader } from './ui';

/** The outcome of a click on Run. Without a `point`, the results come from the current database. */
type Outcome = { point?: RecoveryPoint } & ({ statements: string[]; results: Result[] } | { error: string });

/** Number of entries in the query history. */
const HISTORY_MAX = 100;

/** Maximum number of characters of a statement that a confirmation dialog quotes. */
const QUOTED_MAX = 300;

/** Delay before a newly chosen recovery point is read, because restoring a recovery point is expensive. */
const DEBOUNCE_MS = 1000;

/**
 * Matches devices with a physical keyboard. On other devices, focusing the editor would open an on-screen keyboard that
 * hides half of the page.
 */
const HAS_KEYBOARD = '(hover: hover) and (pointer: fine)';

const LEVELS = {
  weak: 'from the leader',
  linearizable: 'from the leader, confirmed by a quorum',
  strong: 'through the Raft log',
  none: 'from this node, possibly stale',
};

interface Props {
  hidden: boolean;
  /** The recovery point that statements read. Without one, they use the current database. */
  point?: RecoveryPoint;
  onPoint: (point?: RecoveryPoint) => void;
  /** Whether the user may run time-travel queries. */
  mayTimeTravel: boolean;
}

/**
 * Runs SQL and shows the results. The component stays mounted while another page is shown, so that it keeps its
 * results.
 */
export function Query({ hidden, point, onPoint, mayTimeTravel }: Props) {
  const [progress, setProgress] = useState('');
  const editorRef = useRef<Editor | null>(null);
  // By default, statements are forgotten when the tab is closed. They may contain personal data, and other people may
  // use the same computer.
  const [isKept, setKept] = useStored('keep', false);
  const storage = isKept ? localStorage : sessionStorage;
  const [text, setText] = useStored('sql', 'SELECT name, sql FROM sqlite_schema;', storage);
  const [history, setHistory] = useStored<string[]>('history', [], storage);
  const [level, setLevel] = useStored('level', 'weak');
  const [freshness, setFreshness] = useStored('freshness', '');
  const [isStrict, setStrict] = useStored('strict', false);
  const [isTransaction, setTransaction] = useStored('transaction', false);
  const [restored, setRestored] = useState(0);
  const [schema, setSchema] = useState<Polled<Schema> & { at?: string }>({});
  const known = schema.at === point?.at ? schema : {};
  const [running, setRunning] = useState<AbortController>();
  /** The controller in `running`, and the recovery point that its statements read. */
  const jobRef = useRef<{ controller: AbortController; at?: string }>(undefined);
  const [latest, setOutcome] = useState<Outcome>();
  // Rows from a recovery point must never be shown as current ones.
  const outcome = latest?.point?.at === point?.at ? latest : undefined;

  const results = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (hidden) return;
    let isCancelled = false;
    const at = point?.at;
    const failed = ({ message: error }: Error) =>
      setSchema((before) => ({ value: before.at === at ? before.value : undefined, at, error }));
    const read = () =>
      readSchema({ at, onProgress: setProgress })
        .then((value) => isCancelled || setSchema({ value, at }))
        .catch((error) => isCancelled || failed(error))
        .finally(() => setProgress(''));
    const timer = setTimeout(read, at === undefined ? 0 : DEBOUNCE_MS);
    return () => {
      isCancelled = true;
      clearTimeout(timer);
    };
  }, [hidden, outcome, point?.at]);
  useEffect(() => {
    // Cancel a query of the previous recovery point. Statements on the current database keep running.
    const { controller, at } = jobRef.current ?? {};
    if (at === undefined || at === point?.at) return;
    controller?.abort();
    jobRef.current = undefined;
    setRunning(undefined);
  }, [point?.at]);
  useEffect(() => {
    if (!hidden && matchMedia(HAS_KEYBOARD).matches) editorRef.current?.focus();
  }, [hidden, restored]);
  useEffect(() => {
    // On a phone, the results begin below the visible part of the page.
    if (outcome && matchMedia('(max-width: 40rem)').matches) results.current?.scrollIntoView();
  }, [outcome]);

  const execute = async (statements: string[]) => {
    if (!statements.length || jobRef.current) return;
    const unlimited = point ? undefined : statements.find(writesAllRows);
    if (unlimited && !confirm(`This has no WHERE, so it writes to all rows of its table. Run it?\n\n${unlimited.slice(0, QUOTED_MAX)}`)) return;
    const controller = new AbortController();
    const own = { controller, at: point?.at };
    jobRef.current = own;
    setRunning(controller);
    setHistory([text, ...history.filter((before) => before !== text)].slice(0, HISTORY_MAX));
    const options = new URLSearchParams({ level });
    if (level === 'none' && freshness) options.set('freshness', freshness);
    if (level === 'none' && freshness && isStrict) options.set('freshness_strict', '');
    if (isTransaction) options.set('transaction', '');
    const { signal } = controller;
    const sent = point ? runAt(point.at, statements, setProgress, signal) : run(statements, options.toString(), signal);
    const failed = (error: Error) => ({ point, error: error.name === 'AbortError' ? 'Cancelled.' : error.message });
    const outcome = await sent.then((results) => ({ point, statements, results }), failed);
    if (jobRef.current !== own) return;
    jobRef.current = undefined;
    setOutcome(outcome);
    setProgress('');
    setRunning(undefined);
  };
  const explain = () => {
    const isExplained = (statement: string) => /^EXPLAIN\b/i.test(statement);
    const all = editorRef.current?.statements() ?? [];
    execute(all.map((statement) => (isExplained(statement) ? statement : `EXPLAIN QUERY PLAN ${statement}`)));
  };
  const restore = (text: string) => {
    setText(text);
    setRestored(restored + 1);
  };

  return (
    <main hidden={hidden} class={point && 'time-travel'}>
      <PageHeader title="Query" />
      {point && <Banner point={point} progress={progress} onEnd={() => onPoint()} />}
      <div class="split">
        <TableList polled={known} point={point} />
        <div>
          <SqlEditor
            key={restored}
            editorRef={editorRef}
            text={text}
            names={known.value?.names ?? NO_NAMES}
            onChange={setText}
            onRun={execute}
          />
          <form
            class="bar"
            onSubmit={(event) => {
              event.preventDefault();
              execute(editorRef.current?.statements() ?? []);
            }}
          >
            <button class="main" disabled={!!running} title="Ctrl+Enter">
              Run
            </button>
            <button type="button" disabled={!!running} onClick={explain}>
              Plan
            </button>
            {running && (
              <button type="button" onClick={() => running.abort()}>
                Cancel
              </button>
            )}
            {mayTimeTravel && <PointPicker point={point} onPick={onPoint} />}
            {!point && (
              <>
                <label>
                  Consistency level{' '}
                  <select value={level} onChange={(event) => setLevel(event.currentTarget.value)}>
                    {Object.entries(LEVELS).map(([level, meaning]) => (
                      <option key={level} value={level}>
                        {level}: {meaning}
                      </option>
                    ))}
                  </select>
                </label>
                {level === 'none' && (
                  <>
                    <label>
                      Freshness{' '}
                      <input
                        size={6}
                        placeholder="5s"
                        value={freshness}
                        onInput={(event) => setFreshness(event.currentTarget.value)}
                      />
                    </label>
                    <label>
                      <input type="checkbox" checked={isStrict} onChange={() => setStrict(!isStrict)} /> strict
                    </label>
                  </>
                )}
                <label>
                  <input type="checkbox" checked={isTransaction} onChange={() => setTransaction(!isTransaction)} /> Transaction
                </label>
              </>
            )}
          </form>
          {history.length > 0 && (
            <details class="history">
              <summary>History</summary>
              <button type="button" onClick={() => setHistory([])}>
                Clear
              </button>
              <label>
                <input type="checkbox" checked={isKept} onChange={() => setKept(!isKept)} /> Keep when this tab is closed
              </label>
              <ul>
                {history.map((before) => (
                  <li key={before}>
                    <button type="button" onClick={() => restore(before)}>
                      {before}
                    </button>
                  </li>
                ))}
              </ul>
            </details>
          )}
          {!outcome && <Empty icon={SquareTerminal}>{running ? 'The statements are running …' : 'Results appear here. Ctrl+Enter runs the selection, or everything.'}</Empty>}
          <div aria-live="polite" ref={results}>
            {outcome && 'error' in outcome && <Notice tone="bad">{outcome.error}</Notice>}
            {outcome &&
              'results' in outcome &&
              outcome.results.map((result, at) => (
                <ResultView key={at} statement={outcome.statements[at]!} result={result} hasCompany={outcome.statements.length > 1} />
              ))}
          </div>
        </div>
      </div>
    </main>
  );
}

/** The tables, and the names that the editor completes. */
type Schema = Catalog & { names: Names };

/** A constant, because a new object on each render would make the editor reconfigure itself. */
const NO_NAMES: Names = {};

async function readSchema(source: Source): Promise<Schema> {
  const catalog = await readCatalog(source);
  // This fails if a virtual table can't be opened. Then only the names of tables are known.
  const columns = "SELECT m.name, c.name FROM sqlite_schema m, pragma_table_xinfo(m.name) c WHERE m.type IN ('table', 'view')";
  const { results } = await query([columns], source);
  const names = new Map<string, string[]>(catalog.tables.map(({ name }) => [name, []]));
  for (const [table, column] of results[0]?.values ?? []) names.get(String(table))?.push(String(column));
  return { ...catalog, names: Object.fromEntries(names) };
}
