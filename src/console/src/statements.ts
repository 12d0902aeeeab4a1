import { SQLite } from '@codemirror/lang-sql';
import type { EditorState } from '@codemirror/state';

/**
 * Splits the text of an editor into SQL statements. As in SQLite's shell, a `;` ends a statement, but one that creates a
 * trigger only ends at a `;` after END.
 */
export function statements(state: EditorState, from: number, to: number): string[] {
  const found: string[] = [];
  let [start, words] = [-1, [] as string[]];
  const end = (at: number) => {
    if (start >= 0) found.push(state.sliceDoc(start, at));
    [start, words] = [-1, []];
  };
  // The grammar knows where strings, quoted names and comments are. The editor's own syntax tree won't do, because it only reaches a
  // little beyond what has been on the screen.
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
