import { useEffect, useState } from 'preact/hooks';
import { get, literal, look, rows, type Value } from './api';
import { Table } from './table';
import { type Progress, ProgressView, upload } from './upload';

/** What the node has found in a file. */
interface Preview {
  description: string;
  warnings: string[];
  columns: { name: string; type: string }[];
  count: number;
  rows: (Value | object)[][];
}

/** The node looks into a file of up to this many bytes if its name doesn't tell what is in it. */
const LOOK_MAX = 64 << 20;

/** Whether a file has a table, and neither a database nor SQL text. */
export async function isTable(file: File): Promise<boolean> {
  const name = file.name.replace(/\.(gz|bz2|xz|zst|zip)$/i, '');
  if (/\.(csv|tsv|tab|json|jsonl|ndjson|xls[xmb]?|ods)$/i.test(name)) return true;
  if (/\.(sql|dump|db3?|sqlite3?)$/i.test(name) || file.size > LOOK_MAX) return false;
  const answer = await fetch('../console/table', content(file)).catch(() => undefined);
  return !!answer && answer.status !== 415;
}

/** Shows the table in a file, and writes its rows to a table of the database. */
export function Import({ file }: { file: File }) {
  const [preview, setPreview] = useState<Preview>();
  const [table, setTable] = useState(file.name.replace(/\..*$/, ''));
  const [options, setOptions] = useState('');
  const [progress, setProgress] = useState<Progress>();
  const failed = ({ message }: Error) => setProgress({ error: message });
  useEffect(() => {
    let isOver = false;
    setPreview(undefined);
    setProgress(undefined);
    get<Preview>(`console/table?${new URLSearchParams({ options })}`, content(file)).then(
      (preview) => isOver || setPreview(preview),
      (error) => isOver || failed(error),
    );
    return () => {
      isOver = true;
    };
  }, [file, options]);

  const write = async ({ count }: Preview) => {
    const { results } = await look([`SELECT lower(name), type FROM pragma_table_info(${literal(table)})`]);
    const known = rows(results[0]);
    const plural = `${count.toLocaleString('en')} row${count === 1 ? '' : 's'}`;
    if (known.length && !confirm(`There is a table ${table}. Add ${plural} to it?`)) return;
    // In columns for texts, a number keeps its zeros.
    const isText = (type: Value) => /CHAR|CLOB|TEXT/i.test(String(type)) && !/INT/i.test(String(type));
    const texts = known.map(([name, type]) => (isText(type!) ? name : ''));
    const query = new URLSearchParams({ options, table, texts: JSON.stringify(texts) });
    setProgress({ sent: 0 });
    const ended = await upload(`../console/table?${query}`, 'application/octet-stream', file, (sent) => setProgress({ sent }));
    setProgress('done' in ended ? { done: `Done. The table ${table} has ${plural} more.` } : ended);
  };

  // They aren't part of the form: Enter shows what they change, and doesn't import yet.
  const choices = (
    <p>
      <label title="The same as for the command .import of the shell">
        Options{' '}
        <input placeholder="--dates dmy" value={options} onChange={(event) => setOptions(event.currentTarget.value)} />
      </label>
    </p>
  );
  if (!preview) {
    return (
      <>
        <ProgressView progress={progress} />
        {progress && choices}
      </>
    );
  }
  const { description, warnings, columns, count } = preview;
  const shown = preview.rows.map((row) => row.map((value) => (isObject(value) ? JSON.stringify(value) : value)));
  return (
    <>
      <p>This file is {description}.</p>
      {warnings.map((warning, at) => (
        <p key={at} class="warning">
          {warning}
        </p>
      ))}
      {choices}
      {count > shown.length && <p>These are the first {shown.length} rows:</p>}
      <Table columns={columns.map(({ name }) => name)} notes={columns.map(({ type }) => type.toLowerCase())} rows={shown} />
      <form
        class="bar"
        onSubmit={(event) => {
          event.preventDefault();
          write(preview).catch(failed);
        }}
      >
        <label>
          To the table{' '}
          <input required value={table} onInput={(event) => setTable(event.currentTarget.value)} />
        </label>
        <button class="main" disabled={!!progress && !('error' in progress)}>
          Import {count.toLocaleString('en')} row{count === 1 ? '' : 's'}
        </button>
      </form>
      <ProgressView progress={progress} />
    </>
  );
}

/** A request with the content of a file. Nodes distrust the types that a form can have. */
function content(file: File): RequestInit {
  return { method: 'POST', headers: { 'Content-Type': 'application/octet-stream' }, body: file };
}

function isObject(value: Value | object): value is object {
  return typeof value === 'object' && value !== null;
}
