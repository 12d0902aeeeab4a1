import { Sparkles } from 'lucide-preact';
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { query, rows, run } from '../api';
import { type DroppedFile, LoadFile } from '../backup/load-file';
import { TurnOn } from '../backup/safety-card';
import { browseUrl } from '../browse/view';
import { sentence } from '../format';
import { useTask } from '../hooks';
import type { Member } from '../members';
import type { Permissions } from '../permissions';
import { Card, Notice, Snippet } from '../ui';
import { SAMPLE } from './sample';
import { snippets } from './snippets';

interface Props {
  members: Member[];
  permissions: Permissions;
  file: DroppedFile;
}

/** Whether the leader says that the database has no tables. */
export async function isEmpty(): Promise<boolean> {
  const sql = "SELECT 1 FROM sqlite_schema WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\' LIMIT 1";
  return query([sql]).then(({ results, isLocal }) => !isLocal && !rows(results[0]).length).catch(() => false);
}

/** The first steps with a new database. */
export function Welcome({ members, permissions: { may, lacks }, file }: Props): JSX.Element {
  const backups = members.find(({ leader }) => leader)?.status?.auto_backups;
  return (
    <div class="welcome">
      <header>
        <h1>Welcome to rqlite</h1>
        <p>SQLite, replicated, with a past that you can walk through. Three steps make it yours.</p>
      </header>
      <Card title="Add some data" lead="Load an SQLite file, SQL text or a table such as CSV, or try things on a small shop.">
        {may('load') && (
          <LoadFile {...file} isSingleNode={members.length === 1} mayCompare={false} mayLoad action="Load the file" isEmpty={may('query') ? isEmpty : undefined} />
        )}
        {lacks('load') && <Notice tone="neutral">To load a file, your user needs {lacks('load')}.</Notice>}
        {may('write') && <Sample />}
      </Card>
      <Connect />
      <Card title="Turn on backups" lead="Replication doesn't help if all nodes are lost. Backups do.">
        {backups ? (
          <Notice tone="good">
            Backups are on. <a href="#/backup">See the timeline</a>
          </Notice>
        ) : (
          <TurnOn />
        )}
      </Card>
    </div>
  );
}

function Sample(): JSX.Element {
  const [task, start] = useTask<boolean>();
  const load = async (): Promise<boolean> => {
    (await run(SAMPLE, 'transaction')).forEach(rows);
    return true;
  };
  return (
    <>
      {!task.value && (
        <p>
          <button type="button" class="main" disabled={task.isRunning} onClick={() => start(load)}>
            <Sparkles /> Load the sample
          </button>
        </p>
      )}
      <div role="status">
        {task.value && (
          <Notice tone="good">
            The shop is there. <a href={browseUrl({ table: 'orders' })}>Browse its orders</a>, or <a href="#/query">delete some</a> and bring them
            back on <a href="#/backup">the timeline</a>.
          </Notice>
        )}
      </div>
      {task.error && <Notice tone="bad">The sample wasn't loaded. {sentence(task.error)}</Notice>}
    </>
  );
}

function Connect(): JSX.Element {
  const [language, setLanguage] = useState('Python');
  const programs = snippets(location.origin + new URL('..', location.href).pathname.slice(0, -1));
  return (
    <Card title="Connect your application" lead="Any HTTP client will do. The libraries of rqlite and libSQL work too.">
      <span class="segments" role="group" aria-label="Language">
        {Object.keys(programs).map((name) => (
          <button key={name} type="button" aria-pressed={name === language} onClick={() => setLanguage(name)}>
            {name}
          </button>
        ))}
      </span>
      <Snippet>{programs[language]!}</Snippet>
      <small>
        If the node runs with <code>-auth</code>, add HTTP Basic authentication.
      </small>
    </Card>
  );
}
