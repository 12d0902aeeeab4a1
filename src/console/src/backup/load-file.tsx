import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { useEffectEvent } from '../hooks';
import { Import, isTable } from '../import';
import { restoreUrl } from '../recovery-point';
import { go } from '../route';
import { FileField } from '../ui';
import { type Progress, ProgressView, upload } from '../upload';

/** A file that was dropped on the page, until a component has taken it. */
export interface DroppedFile {
  dropped?: File;
  onTaken: () => void;
}

interface Props extends DroppedFile {
  isSingleNode: boolean;
  /** Whether to offer a comparison of the database with the file. */
  mayCompare: boolean;
  mayLoad: boolean;
  /** The text of the button that loads the file at once. */
  action: string;
  /** Returns whether the database is empty. A load then needs no confirmation. */
  isEmpty?: () => Promise<boolean>;
}

/** Loads an SQLite file or SQL text, or imports a table. */
export function LoadFile({ isSingleNode, dropped, onTaken, mayCompare, mayLoad, action, isEmpty }: Props): JSX.Element {
  const [file, setFile] = useState<File>();
  const [hasTable, setTable] = useState(false);
  const [progress, setProgress] = useState<Progress>();
  const isRunning = !!progress && 'sent' in progress;
  const choose = async (chosen?: File): Promise<void> => {
    if (!chosen || isRunning) return;
    setTable(mayLoad && (await isTable(chosen)));
    setFile(chosen);
    setProgress(undefined);
  };
  const boxRef = useRef<HTMLDivElement>(null);
  const take = useEffectEvent(() => {
    choose(dropped);
    onTaken();
    boxRef.current?.scrollIntoView({ block: 'center' });
  });
  useEffect(() => {
    if (dropped) take();
  }, [dropped]);
  const restore = async (file: File): Promise<void> => {
    const beginning = new Uint8Array(await file.slice(0, 16).arrayBuffer());
    const isSqlite = new TextDecoder().decode(beginning) === 'SQLite format 3\0';
    const question = isSqlite
      ? `Replace the whole database of the cluster with ${file.name}? Its current data will be lost.`
      : isCompressed(beginning)
        ? `Load ${file.name}? If it contains a database, that replaces the cluster's, and the current data will be lost.`
        : `Run the SQL in ${file.name}? It changes the database of the cluster.`;
    if (!(await isEmpty?.()) && !confirm(question)) return;
    const path = isSqlite && isSingleNode ? '../boot' : '../db/load';
    const type = isSqlite ? 'application/octet-stream' : 'application/sql';
    setProgress({ sent: 0 });
    setProgress(await upload(path, type, file, (sent) => setProgress({ sent })));
  };
  const open = async (file: File): Promise<void> => {
    setProgress({ sent: 0 });
    const opened = await upload('../db/open', 'application/octet-stream', file, (sent) => setProgress({ sent }));
    if ('done' in opened) go(restoreUrl({ at: (JSON.parse(opened.answer!) as { at: string }).at }));
    else setProgress(opened);
  };
  return (
    <div class="load-file" ref={boxRef}>
      <FileField file={file} isDisabled={isRunning} onChoose={choose} />
      {file && hasTable && <Import key={`${file.name} ${file.lastModified}`} file={file} />}
      {file && !hasTable && (
        <>
          <p class="bar">
            {mayCompare && (
              <button type="button" class="main" disabled={isRunning} onClick={() => open(file)}>
                Compare, then roll back …
              </button>
            )}
            {mayLoad && (
              <button type="button" class={isEmpty ? 'main' : 'danger'} disabled={isRunning} onClick={() => restore(file)}>
                {action}
              </button>
            )}
          </p>
          <ProgressView progress={progress} />
        </>
      )}
    </div>
  );
}

/** Whether a file is compressed: with gzip, bzip2, xz, zstd or zip. */
function isCompressed([first, second]: Uint8Array): boolean {
  return [0x1f8b, 0x425a, 0xfd37, 0x28b5, 0x504b].includes((first! << 8) | second!);
}
