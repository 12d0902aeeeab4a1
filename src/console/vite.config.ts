import { readdirSync, readFileSync } from 'node:fs';
import { defineConfig, type Plugin } from 'vite';
import { help } from './help-plugin.ts';

// `npm run dev` shows the console of the node at this address.
const node = process.env.NODE_URL ?? 'http://localhost:4001';

/** The typeface isn't a module of the bundle, because only the style sheet refers to it. */
const FONT = `${import.meta.dirname}/node_modules/@fontsource-variable/inter`;

/** Writes `licenses.txt`, with the licenses of all packages that the console contains. */
function licenses(): Plugin {
  return {
    name: 'licenses',
    generateBundle(_, bundle) {
      const modules = Object.values(bundle).flatMap((file) => (file.type === 'chunk' ? file.moduleIds : []));
      const folders = new Set([...modules, FONT].map((id) => /^.*\/node_modules\/(@[^/]+\/)?[^/]+/.exec(id)?.[0]));
      const texts = [...folders].filter((folder) => folder !== undefined).map((folder) => {
        const { name, version } = JSON.parse(readFileSync(`${folder}/package.json`, 'utf8'));
        const file = readdirSync(folder).find((file) => /^licen[cs]e/i.test(file));
        if (!file) throw new Error(`${name} has no license`);
        return `${name} ${version}\n\n${readFileSync(`${folder}/${file}`, 'utf8').trim()}\n`;
      });
      this.emitFile({ type: 'asset', fileName: 'licenses.txt', source: texts.sort().join('\n') });
    },
  };
}

export default defineConfig({
  plugins: [help(), licenses()],
  // The console may be behind a proxy that adds a path.
  base: './',
  build: {
    // These browsers know `light-dark()`. The replacement for older ones ignores the choice of the user.
    cssTarget: ['chrome123', 'firefox120', 'safari17.5'],
    // The server knows the files by these names, see `src/http/endpoints/pages/console.rs`.
    rollupOptions: {
      output: { entryFileNames: 'console.js', assetFileNames: 'console[extname]' },
    },
    chunkSizeWarningLimit: 1000,
  },
  server: { proxy: { '^/(db|status|nodes|leader|metrics|boot|backups|auto-backup|recovery-points|console/(table|lacks))': node } },
});
