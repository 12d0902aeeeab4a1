import { Download as DownloadIcon } from 'lucide-preact';
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { Card } from '../ui';

/** Formats of a backup, with the extension of the file. */
const FORMATS = {
  '': ['SQLite file', 'sqlite'],
  delete: ['SQLite file without WAL mode', 'sqlite'],
  sql: ['SQL text', 'sql'],
} as const;

/** Downloads the present database. */
export function Download(): JSX.Element {
  const [format, setFormat] = useState<keyof typeof FORMATS>('');
  const [tables, setTables] = useState('');
  const [options, setOptions] = useState({ vacuum: false, compress: false, noleader: false });
  const query = new URLSearchParams();
  if (format) query.set('fmt', format);
  if (format === 'sql' && tables.trim()) query.set('tables', tables.replace(/\s*,\s*/g, ',').trim());
  for (const [name, isOn] of Object.entries(options)) if (isOn) query.set(name, '');
  const texts = { vacuum: 'Vacuumed', compress: 'Compressed', noleader: 'From this node, even if stale' };
  return (
    <Card title="Download a backup" lead="You get a consistent copy of the database as it is now.">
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
        class="button"
        href={`../db/backup?${query}`}
        download={`backup.${FORMATS[format][1]}${options.compress ? '.gz' : ''}`}
      >
        <DownloadIcon /> Download
      </a>
    </Card>
  );
}
