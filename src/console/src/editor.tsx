import { acceptCompletion, closeCompletion } from '@codemirror/autocomplete';
import { SQLite, sql } from '@codemirror/lang-sql';
import { HighlightStyle, syntaxHighlighting } from '@codemirror/language';
import { Compartment, EditorState, Prec } from '@codemirror/state';
import { EditorView, keymap } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import { basicSetup } from 'codemirror';
import { useEffect, useRef } from 'preact/hooks';
import { useEffectEvent } from './hooks';
import { statements } from './statements';

/** Names of tables, each with the names of its columns. */
export type Names = Record<string, string[]>;

interface Props {
  /** The initial text. To replace it later, render the editor with another `key`. */
  text: string;
  names: Names;
  onChange: (text: string) => void;
  /** Called for Ctrl+Enter, with the statements that are selected, or all. */
  onRun: (statements: string[]) => void;
  /** Set while the editor is mounted. */
  editorRef: { current: Editor | null };
}

/** The handle through which buttons use the editor. */
export interface Editor {
  statements: () => string[];
  focus: () => void;
}

const colours = HighlightStyle.define([
  { tag: tags.keyword, color: 'var(--keyword)', fontWeight: '600' },
  { tag: [tags.string, tags.special(tags.string)], color: 'var(--text)' },
  { tag: [tags.number, tags.bool, tags.null], color: 'var(--value)' },
  { tag: tags.comment, color: 'var(--dim)', fontStyle: 'italic' },
  { tag: tags.typeName, color: 'var(--value)' },
]);

const completion = new Compartment();
const language = (names: Names) => sql({ dialect: SQLite, schema: names, upperCaseKeywords: true });

/** An editor for SQL. */
export function SqlEditor({ text, names, onChange, onRun, editorRef }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const viewRef = useRef<EditorView | null>(null);
  const notifyChange = useEffectEvent(onChange);
  const notifyRun = useEffectEvent(onRun);
  const open = useEffectEvent(() => {
    const read = () => {
      const { state } = viewRef.current!;
      const { from, to, empty } = state.selection.main;
      return empty ? statements(state, 0, state.doc.length) : statements(state, from, to);
    };
    const run = () => {
      // Otherwise the completion list covers the result.
      closeCompletion(viewRef.current!);
      notifyRun(read());
      return true;
    };
    viewRef.current = new EditorView({
      parent: box.current!,
      state: EditorState.create({
        doc: text,
        extensions: [
          Prec.highest(
            keymap.of([
              { key: 'Mod-Enter', run },
              { key: 'Tab', run: acceptCompletion },
            ]),
          ),
          basicSetup,
          completion.of(language(names)),
          syntaxHighlighting(colours),
          EditorView.lineWrapping,
          EditorView.contentAttributes.of({ 'aria-label': 'SQL' }),
          EditorView.updateListener.of((update) => {
            if (update.docChanged) notifyChange(update.state.doc.toString());
          }),
        ],
      }),
    });
    editorRef.current = { statements: read, focus: () => viewRef.current!.focus() };
    return () => {
      editorRef.current = null;
      viewRef.current!.destroy();
    };
  });
  useEffect(() => open(), []);
  useEffect(() => viewRef.current!.dispatch({ effects: completion.reconfigure(language(names)) }), [names]);
  return <div ref={box} class="editor" />;
}
