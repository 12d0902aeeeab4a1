import { useEffect, useState } from 'preact/hooks';
import { get } from './api';
import { bytes } from './format';
import { useEffectEvent } from './hooks';
import { Import, isTable } from './import';
import type { Member } from './members';
import { NamedPoints } from './named-points';
import { restoreUrl } from './recovery-point';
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
  mayNamePoints: boolean;
}

/** Downloads a backup, or restores or imports a file. */
export function Backup({ members, dropped, mayCompare, mayNamePoints }: Props) {
  return (
    <main>
      <h1>Backup and restore</h1>
      <Download />
      {mayNamePoints && members.some(({ status }) => status?.auto_backups?.history) && <NamedPoints mayRestore={mayCompare} />}
      <Restore isSingleNode={members.length === 1} dropped={dropped} mayCompare={mayCompare} />
      {mayCompare && members.some(({ status }) => status?.auto_backups) && <AutomaticBackup />}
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
  const texts = { vacuum: 'Vacuumed', compress: 'Compressed', noleader: 'From this node, even if stale' };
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
function isCompressed([first, second]: Uint8Array): boolean {
  return [0x1f8b, 0x425a, 0xfd37, 0x28b5, 0x504b].includes((first! << 8) | second!);
}

/** Goes to the comparison with what `/db/open` has opened. */
function compare({ at }: { at: string }): void {
  location.hash = restoreUrl({ at });
}

function AutomaticBackup() {
  const [progress, setProgress] = useState<Progress>();
  const open = () => {
    setProgress({ sent: 1 });
    get<{ at: string }>('db/open?backup=latest', { method: 'POST' }).then(compare, ({ message }: Error) => setProgress({ error: message }));
  };
  return (
    <section>
      <h2>The newest automatic backup</h2>
      <p>See how it differs from the database, and restore some or all tables. Nothing changes until you confirm.</p>
      <p>
        <button type="button" disabled={!!progress && 'sent' in progress} onClick={open}>
          Compare with the backup …
        </button>
      </p>
      <ProgressView progress={progress} />
    </section>
  );
}

function Restore({ isSingleNode, dropped, mayCompare }: Pick<Props, 'dropped' | 'mayCompare'> & { isSingleNode: boolean }) {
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
      ? `Replace the whole database of the cluster with ${file.name}? Its current data will be lost.`
      : isCompressed(beginning)
        ? `Load ${file.name}? If it contains a database, that replaces the cluster's, and the current data will be lost.`
        : `Run the SQL in ${file.name}? It changes the database of the cluster.`;
    if (!confirm(question)) return;
    const path = isSqlite && isSingleNode ? '../boot' : '../db/load';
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
      <h2>Restore</h2>
      <p>
        To undo a single mistake, such as a wrong DELETE, and keep everything else, see <a href="#/past">recent writes</a>.
      </p>
      <p>
        An SQLite file replaces the whole database. SQL text runs in the current one. The rows of a CSV, TSV, JSON or Excel file
        are <a href="#/import">imported</a> into a table. Any of these may be compressed.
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
              {mayCompare ? 'Restore without comparing' : 'Restore'}
            </button>
          </p>
          <ProgressView progress={progress} />
        </>
      )}
    </section>
  );
}
