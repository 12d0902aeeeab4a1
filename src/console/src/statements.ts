import { SQLite } from '@codemirror/lang-sql';
import type { EditorState } from '@codemirror/state';

/**
 * Splits the text of an editor into SQL statements. As in SQLite's shell, a `;` ends a statement, except that CREATE
 * TRIGGER only ends at a `;` after END.
 */
export function statements(state: EditorState, from: number, to: number): string[] {
  const found: string[] = [];
  let [start, words] = [-1, [] as string[]];
  const end = (at: number) => {
    if (start >= 0) found.push(state.sliceDoc(start, at));
    [start, words] = [-1, []];
  };
  // Parse the whole text, to find out where strings, quoted names and comments are. The editor's own syntax tree isn't
  // enough, because it only covers a little more than what has been on the screen.
  SQLite.language.parser.parse(state.doc.toString()).iterate({
    from,
    to,
    enter: ({ name, from: begin, to: after, node }) => {
      if (node.firstChild || begin < from || after > to || name.endsWith('Comment')) return;
      const word = state.sliceDoc(begin, after).toUpperCase();
      const isTrigger = /^CREATE (TEMP |TEMPORARY )?TRIGGER /.test(words.slice(0, 4).join(' ') + ' ');
      if (word === ';' && !(isTrigger && words.at(-1) !== 'END')) return end(begin);
      if (start < 0) start = begin;
      words.push(word);
    },
  });
  end(to);
  return found.map((text) => text.trim());
}

/** Matches a comment, a string, a quoted name, a word or a parenthesis. */
const TOKEN = /--.*|\/\*[^]*?(?:\*\/|$)|'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|[\p{L}\p{N}_$:@]+|[()]/gu;

/** Whether a statement is an UPDATE or a DELETE without a WHERE of its own. */
export function writesAllRows(statement: string): boolean {
  if (!/^(UPDATE|DELETE|WITH)\b/i.test(statement)) return false;
  const outermost: string[] = [];
  let depth = 0;
  for (const [token] of statement.matchAll(TOKEN)) {
    if (token === '(') depth++;
    else if (token === ')') depth--;
    else if (!depth) outermost.push(token.toUpperCase());
  }
  const verb = outermost.find((word) => ['SELECT', 'INSERT', 'REPLACE', 'UPDATE', 'DELETE'].includes(word));
  return (verb === 'UPDATE' || verb === 'DELETE') && !outermost.includes('WHERE');
}
