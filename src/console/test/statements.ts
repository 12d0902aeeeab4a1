// Tests how the editor's text is split into statements. This needs no browser and no server.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SQLite, sql } from '@codemirror/lang-sql';
import { EditorState } from '@codemirror/state';
import { statements, writesAllRows } from '../src/statements.ts';

/** Splits `doc` in a new editor, which has parsed only the beginning of a long text. */
function split(doc: string, from: number = 0): string[] {
  return statements(EditorState.create({ doc, extensions: sql({ dialect: SQLite }) }), from, doc.length);
}

const INSERTS: string[] = Array.from({ length: 20_000 }, (_, n) => `INSERT INTO t VALUES(${n}, 'a;b')`);
const SCRIPT: string = INSERTS.map((insert) => `-- A comment; it ends here.\n${insert};\n`).join('');

test('a long script is split to its end', () => {
  const found = split(SCRIPT);
  assert.equal(found.length, INSERTS.length);
  assert.deepEqual(found, INSERTS);
});

test('a selection at the end of a long script has its statements', () => {
  const trigger = 'CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; SELECT 2; END';
  assert.deepEqual(split(`${SCRIPT}${trigger}; SELECT 3`, SCRIPT.length), [trigger, 'SELECT 3']);
});

test("only a statement's own WHERE limits it", () => {
  const unlimited = ['delete from t', "UPDATE t SET a = (SELECT 1 WHERE b), c = 'where' -- WHERE", 'WITH o AS (SELECT 1 WHERE 1) DELETE FROM t'];
  const others = ['UPDATE t SET a = (1) where b', 'WITH o AS (SELECT 1) INSERT INTO t SELECT 1 ON CONFLICT DO UPDATE SET a = 2', 'EXPLAIN DELETE FROM t'];
  assert.deepEqual([...unlimited, ...others].filter(writesAllRows), unlimited);
});
