/** Checks the files that a result is saved as. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { escapedCsv, json, rawCsv } from '../src/result-files.ts';

test('CSV has no formulas, unless it is raw', () => {
  const rows = [['=1', -5], ['-5', -9007199254740993n], [' ＠a', '-9.0e+999'], ["'=1", "'s"], ['a;=1', null]];
  assert.deepEqual(escapedCsv(['@a', 'b'], rows), {
    text: `\ufeff"'@a",b\r\n"'=1",-5\r\n"'-5",-9007199254740993\r\n"' ＠a",-9.0e+999\r\n"''=1",'s\r\n"a;=1",\r\n`,
    escaped: 5,
  });
  assert.equal(rawCsv(['@a', 'b'], [['=1', 'a,"b"'], ['', null]]), '@a,b\r\n=1,"a,""b"""\r\n"",\r\n');
});

test('JSON keeps columns that have the same name', () => {
  assert.equal(json(['id', 'name', 'id', 'id'], [[1, 'a', 2, 3]]), '[\n{"id:1":1,"name":"a","id:2":2,"id":3}\n]\n');
  assert.equal(json(['a', 'a', 'a:1', 'a:1'], [[1, 2, 3, 4]]), '[\n{"a:2":1,"a":2,"a:1:1":3,"a:1":4}\n]\n');
});
