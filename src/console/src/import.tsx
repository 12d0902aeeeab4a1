import { useEffect, useState } from 'preact/hooks';
import { get, literal, query, rows, type Value } from './api';
import { plural } from './format';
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

/** Maximum size of a file that the node inspects if the file's name doesn't show its type. */
const INSPECT_BYTES_MAX = 64 << 20;

/** Whether a file has a table, and neither a database nor SQL text. */
export async function isTable(file: File): Promise<boolean> {
  const name = file.name.replace(/\.(gz|bz2|xz|zst|zip)$/i, '');
  if (/\.(csv|tsv|tab|json|jsonl|ndjson|xls[xmb]?|ods)$/i.test(name)) return true;
  if (/\.(sql|dump|db3?|sqlite3?)$/i.test(name) || file.size > INSPECT_BYTES_MAX) return false;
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
    let isCancelled = false;
    setPreview(undefined);
    setProgress(undefined);
    get<Preview>(`console/table?${new URLSearchParams({ options })}`, content(file)).then(
      (preview) => isCancelled || setPreview(preview),
      (error) => isCancelled || failed(error),
    );
    return () => {
      isCancelled = true;
    };
  }, [file, options]);

  const write = async ({ count }: Preview) => {
    const { results } = await query([`SELECT lower(name), type FROM pragma_table_info(${literal(table)})`]);
    const known = rows(results[0]);
    if (known.length && !confirm(`The table ${table} exists. Add ${plural(count, 'row')} to it?`)) return;
    // A number keeps its leading zeros in a text column.
    const isText = (type: Value) => /CHAR|CLOB|TEXT/i.test(String(type)) && !/INT/i.test(String(type));
    const texts = known.map(([name, type]) => (isText(type!) ? name : ''));
    const params = new URLSearchParams({ options, table, texts: JSON.stringify(texts) });
    setProgress({ sent: 0 });
    const ended = await upload(`../console/table?${params}`, 'application/octet-stream', file, (sent) => setProgress({ sent }));
    setProgress('done' in ended ? { done: `Done. Imported ${plural(count, 'row')} into ${table}.` } : ended);
  };

  // The options aren't part of the form, so Enter updates the preview and doesn't import.
  const choices = (
    <p>
      <label title="The same options as for the shell's .import">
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
          Into the table{' '}
          <input required value={table} onInput={(event) => setTable(event.currentTarget.value)} />
        </label>
        <button class="main" disabled={!!progress && !('error' in progress)}>
          Import {plural(count, 'row')}
        </button>
      </form>
      <ProgressView progress={progress} />
    </>
  );
}

/** Returns a request that uploads a file. A form's content type could fail the node's CSRF check. */
function content(file: File): RequestInit {
  return { method: 'POST', headers: { 'Content-Type': 'application/octet-stream' }, body: file };
}

function isObject(value: Value | object): value is object {
  return typeof value === 'object' && value !== null;
}
