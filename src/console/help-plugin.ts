import { readFileSync } from 'node:fs';
import { join, posix } from 'node:path';
import { Marked } from 'marked';
import type { Plugin } from 'vite';

/** The page of the manual that the console contains, from the root of the project. */
const PAGE = 'docs/guide/troubleshooting.md';

const MODULE = 'virtual:help';

/** Provides the troubleshooting guide as HTML, so that the console needs no other server to show it. */
export function help(): Plugin {
  let file = '';
  return {
    name: 'help',
    configResolved({ root }) {
      file = join(root, '../..', PAGE);
    },
    resolveId: (id) => (id === MODULE ? `\0${MODULE}` : undefined),
    load(id) {
      if (id !== `\0${MODULE}`) return;
      this.addWatchFile(file);
      return `export default ${JSON.stringify(render(readFileSync(file, 'utf8')))};`;
    },
  };
}

function render(markdown: string): string {
  const seen = new Map<string, number>();
  const marked = new Marked({
    renderer: {
      heading({ tokens, depth }) {
        const name = anchor(this.parser.parseInline(tokens, this.parser.textRenderer));
        const repeats = seen.get(name) ?? 0;
        seen.set(name, repeats + 1);
        const id = `help-${name}${repeats ? `-${repeats}` : ''}`;
        return `<h${depth} id="${id}" tabindex="-1">${this.parser.parseInline(tokens)}</h${depth}>\n`;
      },
      link({ href, tokens }) {
        if (/^https?:/.test(href)) return false;
        const text = this.parser.parseInline(tokens);
        const [target, section = ''] = href.split('#');
        const path = target ? posix.join(posix.dirname(PAGE), target) : PAGE;
        if (path === PAGE) return `<a href="#/help/${section}">${text}</a>`;
        return `${text} <small>(${path}${section && `#${section}`})</small>`;
      },
      image: ({ text }) => text,
      html: ({ text }) => text.replace(/<!--.*?-->/gs, ''),
    },
  });
  return marked.parse(markdown, { async: false });
}

/** Returns the anchor that GitHub gives a heading. */
function anchor(heading: string): string {
  return heading.toLowerCase().replace(/[^\p{L}\p{N} _-]/gu, '').replaceAll(' ', '-');
}
