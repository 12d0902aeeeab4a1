import { useEffect, useState } from 'preact/hooks';
import { get, literal, query, rows, type Value } from './api';
import { plural } from './format';
import { OptionControls, type Options, optionsText } from './import-options';
import { Table } from './table';
import { FileField, Notice, PageHeader } from './ui';
import { type Progress, ProgressView, upload } from './upload';

/** What the node has found in a file. */
interface Preview {
  description: string;
  /** How many lines were read, and which are left out. */
  lines: string[];
  warnings: string[];
  columns: { name: string; type: string; notes: string[] }[];
  count: number;
  rows: Value[][];
}

/** A preview, with what it was made for. The import uses exactly these parameters. */
interface Reading {
  preview: Preview;
  table: string;
  exists: boolean;
  params: Record<string, string>;
}

/** Maximum size of a file that the node inspects if the file's name doesn't show its type. */
const INSPECT_BYTES_MAX = 64 << 20;

/** Each preview uploads the file, so it waits until the user has stopped typing. */
const TYPING_PAUSE_MS = 500;

function unpackedName(file: File): string {
  return file.name.replace(/\.(gz|bz2|xz|zst|zip)$/i, '');
}

export function isNamedAsTable(file: File): boolean {
  return /\.(csv|tsv|tab|json|jsonl|ndjson|xls[xmb]?|ods)$/i.test(unpackedName(file));
}

/** Whether a file has a table, and neither a database nor SQL text. */
export async function isTable(file: File): Promise<boolean> {
  if (isNamedAsTable(file)) return true;
  if (/\.(sql|dump|db3?|sqlite3?)$/i.test(unpackedName(file)) || file.size > INSPECT_BYTES_MAX) return false;
  const answer = await fetch('../console/table', content(file)).catch(() => undefined);
  return !!answer && answer.status !== 415;
}

/** The page. `file` may also have been dropped on another one. */
export function ImportPage({ file, onChoose }: { file?: File; onChoose: (file?: File) => void }) {
  return (
    <main>
      <PageHeader title="Import" lead="Add the rows of a CSV, TSV, JSON or Excel file to a table: all of them, or none." />
      <div class="card">
        <FileField file={file} onChoose={(chosen) => onChoose(chosen ?? file)} />
        {file ? (
          <Import key={`${file.name} ${file.lastModified}`} file={file} />
        ) : (
          <p class="hint">
            You see a preview before anything is written. For a database or SQL text, see <a href="#/backup">backup and restore</a>.
          </p>
        )}
      </div>
    </main>
  );
}

/** Shows the table in a file, and writes its rows to a table of the database. */
export function Import({ file }: { file: File }) {
  const [reading, setReading] = useState<Reading>();
  const [table, setTable] = useState(file.name.replace(/\..*$/, ''));
  const [options, setOptions] = useState<Options>({});
  const [progress, setProgress] = useState<Progress>();
  const failed = ({ message }: Error) => setProgress({ error: message });
  useEffect(() => {
    let isCancelled = false;
    setReading(undefined);
    setProgress({ sent: 1 });
    const show = (reading: Reading) => {
      setReading(reading);
      setProgress(undefined);
    };
    const timer = setTimeout(() => {
      read(file, table, options).then(
        (reading) => isCancelled || show(reading),
        (error) => isCancelled || failed(error),
      );
    }, TYPING_PAUSE_MS);
    return () => {
      isCancelled = true;
      clearTimeout(timer);
    };
  }, [file, table, options]);

  const write = async ({ preview: { count }, table, exists, params }: Reading) => {
    if ((await columnsOf(table)) !== params.columns) {
      // The preview is made again.
      return setOptions({ ...options });
    }
    if (exists && !confirm(`The table ${table} exists. Add ${plural(count, 'row')} to it?`)) return;
    const rowsText = plural(count, 'row');
    const done = (await mayDropRows(table))
      ? `Done. Sent ${rowsText} to ${table}, whose ON CONFLICT or trigger may have ignored or replaced some.`
      : `Done. Imported ${rowsText} into ${table}.`;
    setProgress({ sent: 0 });
    const path = `../console/table?${new URLSearchParams({ ...params, table })}`;
    const ended = await upload(path, 'application/octet-stream', file, (sent) => setProgress({ sent }));
    setProgress('done' in ended ? { done } : ended);
  };

  return (
    <>
      <p class="bar">
        <label>
          Into the table <input value={table} onInput={(event) => setTable(event.currentTarget.value)} />
        </label>
        {reading && table && (reading.exists ? 'It exists, and its columns decide the types.' : 'It will be created.')}
      </p>
      <OptionControls options={options} onChange={setOptions} />
      {reading && <Report {...reading.preview} />}
      {reading && (
        <p>
          <button type="button" class="main" disabled={!table || (!!progress && !('error' in progress))} onClick={() => write(reading).catch(failed)}>
            Import {plural(reading.preview.count, 'row')}
          </button>
        </p>
      )}
      <ProgressView progress={progress} />
    </>
  );
}

/** Shows what the shell prints before an import, and the first rows. */
function Report({ description, lines, warnings, columns, count, rows }: Preview) {
  const notes = columns.flatMap(({ name, notes }) => notes.map((note) => `${name}: ${note}`));
  return (
    <>
      <p>This file is {description}.</p>
      <ul>
        {[...lines, ...notes].map((line, at) => (
          <li key={at}>{line}</li>
        ))}
      </ul>
      {warnings.map((warning, at) => (
        <Notice key={at} tone="warning">
          {warning}
        </Notice>
      ))}
      {count > rows.length && <p>These are the first {rows.length} rows:</p>}
      <Table columns={columns.map(({ name }) => name)} notes={columns.map(({ type }) => type.toLowerCase())} rows={rows} />
    </>
  );
}

async function read(file: File, table: string, options: Options): Promise<Reading> {
  const params = { options: optionsText(options), columns: await columnsOf(table) };
  const preview = await get<Preview>(`console/table?${new URLSearchParams(params)}`, content(file));
  return { preview, table, exists: params.columns !== '[]', params };
}

/** Whether an INSERT into a table may succeed without adding a row. */
async function mayDropRows(table: string): Promise<boolean> {
  const { results } = await query([`SELECT sql FROM sqlite_schema WHERE tbl_name = ${literal(table)} COLLATE NOCASE`]);
  return rows(results[0]).some(([sql]) => /\b(CONFLICT|RAISE)[\s(]+(IGNORE|REPLACE)\b/i.test(String(sql)));
}

/** Returns the parameter `columns` for a table. */
async function columnsOf(table: string): Promise<string> {
  const { results } = await query([`SELECT name, type, "notnull", hidden FROM pragma_table_xinfo(${literal(table)})`]);
  return JSON.stringify(rows(results[0]));
}

/** Returns a request that uploads a file. A form's content type could fail the node's CSRF check. */
function content(file: File): RequestInit {
  return { method: 'POST', headers: { 'Content-Type': 'application/octet-stream' }, body: file };
}
