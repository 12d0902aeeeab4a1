import { useEffect, useState } from 'preact/hooks';
import { get } from './api';
import type { Member } from './cluster';
import { bytes } from './format';
import { useEffectEvent } from './hooks';
import { Import, isTable } from './import';
import { wayTo } from './moment';
import { type Progress, ProgressView, upload } from './upload';

/** Formats of a backup, with the extension of the file. */
const FORMATS = {
  '': ['SQLite file', 'sqlite'],
  delete: ['SQLite file without WAL mode', 'sqlite'],
  sql: ['SQL text', 'sql'],
} as const;

interface Props {
  members: Member[];
  /** The file that was dropped on the page last. */
  dropped?: File;
  /** Whether the user may compare the database with a file. */
  mayCompare: boolean;
}

/** Downloads a backup, or takes in a file. */
export function Backup({ members, dropped, mayCompare }: Props) {
  return (
    <main>
      <h1>Backup and restore</h1>
      <Download />
      <Restore isAlone={members.length === 1} dropped={dropped} mayCompare={mayCompare} />
      {mayCompare && members.some(({ status }) => status?.auto_backups) && <Automatic />}
    </main>
  );
}

function Download() {
  const [format, setFormat] = useState<keyof typeof FORMATS>('');
  const [tables, setTables] = useState('');
  const [options, setOptions] = useState({ vacuum: false, compress: false, noleader: false });
  const query = new URLSearchParams();
  if (format) query.set('fmt', format);
  if (format === 'sql' && tables.trim()) query.set('tables', tables.replace(/\s*,\s*/g, ',').trim());
  for (const [name, isOn] of Object.entries(options)) if (isOn) query.set(name, '');
  const texts = { vacuum: 'Without unused space', compress: 'Compressed', noleader: 'From this node, as it has the data' };
  return (
    <section>
      <h2>Download a backup</h2>
      <p class="bar">
        <label>
          Format{' '}
          <select value={format} onChange={(event) => setFormat(event.currentTarget.value as typeof format)}>
            {Object.entries(FORMATS).map(([value, [name]]) => (
              <option key={value} value={value}>
                {name}
              </option>
            ))}
          </select>
        </label>
        {format === 'sql' && (
          <label>
            Only these tables{' '}
            <input placeholder="users,orders" value={tables} onInput={(event) => setTables(event.currentTarget.value)} />
          </label>
        )}
        {Object.entries(texts).map(([name, text]) => (
          <label key={name}>
            <input
              type="checkbox"
              checked={options[name as keyof typeof options]}
              onChange={(event) => setOptions({ ...options, [name]: event.currentTarget.checked })}
            />{' '}
            {text}
          </label>
        ))}
      </p>
      {/* The browser itself writes the file, however large it is. */}
      <a
        class="button main"
        href={`../db/backup?${query}`}
        download={`backup.${FORMATS[format][1]}${options.compress ? '.gz' : ''}`}
      >
        Download
      </a>
    </section>
  );
}

/** Whether a file is compressed: with gzip, bzip2, xz, zstd or zip. */
function isPacked([first, second]: Uint8Array): boolean {
  return [0x1f8b, 0x425a, 0xfd37, 0x28b5, 0x504b].includes((first! << 8) | second!);
}

/** Goes to the comparison with what `/db/open` has opened. */
function compare({ at }: { at: string }): void {
  location.hash = wayTo({ at });
}

function Automatic() {
  const [progress, setProgress] = useState<Progress>();
  const open = () => {
    setProgress({ sent: 1 });
    get<{ at: string }>('db/open?backup=latest', { method: 'POST' }).then(compare, ({ message }: Error) => setProgress({ error: message }));
  };
  return (
    <section>
      <h2>The newest automatic backup</h2>
      <p>See how it differs from the database, and take back some tables or all of them. Nothing changes before you confirm it.</p>
      <p>
        <button type="button" disabled={!!progress && 'sent' in progress} onClick={open}>
          Compare with the backup …
        </button>
      </p>
      <ProgressView progress={progress} />
    </section>
  );
}

function Restore({ isAlone, dropped, mayCompare }: Omit<Props, 'members'> & { isAlone: boolean }) {
  const [file, setFile] = useState<File>();
  const [hasTable, setTable] = useState(false);
  const [progress, setProgress] = useState<Progress>();
  const isRunning = !!progress && 'sent' in progress;
  const choose = async (chosen?: File) => {
    if (!chosen || isRunning) return;
    setTable(await isTable(chosen));
    setFile(chosen);
    setProgress(undefined);
  };
  const onDrop = useEffectEvent(choose);
  useEffect(() => {
    onDrop(dropped);
  }, [dropped]);
  const restore = async (file: File) => {
    const beginning = new Uint8Array(await file.slice(0, 16).arrayBuffer());
    const isSqlite = new TextDecoder().decode(beginning) === 'SQLite format 3\0';
    const question = isSqlite
      ? `Replace the whole database of the cluster with ${file.name}? The data that it has now is lost.`
      : isPacked(beginning)
        ? `Load ${file.name}? If there is a database in it, that replaces the whole database of the cluster, and the data is lost.`
        : `Run the SQL in ${file.name}? It changes the database of the cluster.`;
    if (!confirm(question)) return;
    const path = isSqlite && isAlone ? '../boot' : '../db/load';
    const type = isSqlite ? 'application/octet-stream' : 'application/sql';
    setProgress({ sent: 0 });
    setProgress(await upload(path, type, file, (sent) => setProgress({ sent })));
  };
  const open = async (file: File) => {
    setProgress({ sent: 0 });
    const opened = await upload('../db/open', 'application/octet-stream', file, (sent) => setProgress({ sent }));
    if ('done' in opened) compare(JSON.parse(opened.answer!));
    else setProgress(opened);
  };
  return (
    <section>
      <h2>Restore or import</h2>
      <p>
        To take back a single mistake, such as a wrong DELETE, look at <a href="#/past">what happened</a>. Everything else stays
        then.
      </p>
      <p>
        A SQLite file replaces the whole database. SQL text is run in the present one. The rows of a CSV, TSV, JSON or Excel file
        go to a table. Each of them may be compressed.
      </p>
      <label class="drop">
        <input type="file" disabled={isRunning} onChange={(event) => choose(event.currentTarget.files?.[0])} />
        {file ? `${file.name}, ${bytes(file.size)}` : 'Choose a file, or drop it here'}
      </label>
      {file && hasTable ? (
        <Import key={`${file.name} ${file.lastModified}`} file={file} />
      ) : (
        <>
          <p class="bar">
            {mayCompare && (
              <button type="button" class="main" disabled={!file || isRunning} onClick={() => open(file!)}>
                Compare, then restore …
              </button>
            )}
            <button type="button" class="danger" disabled={!file || isRunning} onClick={() => restore(file!)}>
              {mayCompare ? 'Restore at once' : 'Restore'}
            </button>
          </p>
          <ProgressView progress={progress} />
        </>
      )}
    </section>
  );
}
