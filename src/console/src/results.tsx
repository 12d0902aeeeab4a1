import { useState } from 'preact/hooks';
import type { Result, Value } from './api';
import { plural } from './format';
import { restoreUrl } from './recovery-point';
import { escapedCsv, json, rawCsv } from './result-files';
import { Table } from './table';
import { Notice } from './ui';

interface Props {
  statement: string;
  result: Result;
  /**
   * Whether the request contained other statements too. All statements of a request are one write, and are undone
   * together.
   */
  hasCompany: boolean;
}

/** Shows what a statement has returned. */
export function ResultView({ statement, result, hasCompany }: Props) {
  const { columns, types, values = [], error, time, rows_affected, last_insert_id, index } = result;
  const took = time === undefined ? '' : `, ${(time * 1000).toLocaleString('en', { maximumSignificantDigits: 3 })} ms`;
  const isPlan = /^EXPLAIN\s+QUERY\s+PLAN\b/i.test(statement);
  // For any other statement, SQLite reports the row count and rowid of the last statement that changed rows.
  const changesRows = /^(INSERT|REPLACE|UPDATE|DELETE|WITH)\b/i.test(statement);
  // This view may show another result later, so the notice names the one that it belongs to.
  const [saved, setSaved] = useState<{ result: Result; escaped: number }>();
  const saveCsv = ({ text, escaped }: { text: string; escaped: number }) => {
    save('result.csv', 'text/csv', text);
    setSaved({ result, escaped });
  };
  return (
    <section class="card result">
      <header>
        <code title={statement}>{statement}</code>
        {columns && !isPlan && (
          <span>
            {plural(values.length, 'row')}
            {took}
            <button type="button" onClick={() => saveCsv(escapedCsv(columns, values))}>
              CSV
            </button>
            <button
              type="button"
              title="CSV with the exact texts. A spreadsheet may run them as formulas"
              onClick={() => saveCsv({ text: rawCsv(columns, values), escaped: 0 })}
            >
              Raw CSV
            </button>
            <button type="button" onClick={() => save('result.json', 'application/json', json(columns, values))}>
              JSON
            </button>
          </span>
        )}
      </header>
      {saved?.result === result && saved.escaped > 0 && <Escaped count={saved.escaped} />}
      {error ? (
        <Notice tone="bad">{error}</Notice>
      ) : !columns ? (
        <p>
          {changesRows ? `${plural(rows_affected ?? 0, 'row')} changed` : 'Done'}
          {took}
          {changesRows && last_insert_id ? `, last row id ${last_insert_id}` : ''}
          {index !== undefined && (changesRows ? !!rows_affected : /^(DROP|ALTER)\b/i.test(statement)) && (
            <>
              . <a href={restoreUrl(`write=${index}`)}>{hasCompany ? 'Undo all these statements …' : 'Undo …'}</a>
            </>
          )}
        </p>
      ) : isPlan ? (
        <Plan steps={values} parent={0} />
      ) : (
        <Table columns={columns} notes={types} rows={values} />
      )}
    </section>
  );
}

/** Says how many cells of the saved file differ from the result. */
function Escaped({ count }: { count: number }) {
  return (
    <Notice tone="neutral">
      {plural(count, 'cell')} escaped with an apostrophe, so that a spreadsheet runs no formula. Raw CSV writes cells exactly.
    </Notice>
  );
}

/** Shows the steps of a query plan as a tree. Each step has an id, the id of its parent step, and a description. */
function Plan({ steps, parent }: { steps: Value[][]; parent: Value }) {
  const own = steps.filter((step) => step[1] === parent);
  return own.length ? (
    <ul class="plan">
      {own.map(([id, , , text]) => (
        <li key={String(id)}>
          {/^SCAN (?!CONSTANT)/.test(String(text)) ? <b title="Full table scan">{text}</b> : text}
          <Plan steps={steps} parent={id!} />
        </li>
      ))}
    </ul>
  ) : null;
}

/** Downloads a string as a file. */
function save(name: string, type: string, text: string) {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}
