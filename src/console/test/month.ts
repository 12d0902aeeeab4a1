/**
 * Measures what opening the page Backup costs with a month of archive. It takes minutes, so it isn't among the tests.
 *
 * Usage: node month.ts PROGRAM [MINUTES]. PROGRAM is rqlited. The archive has a log segment every MINUTES, by default 30.
 */
import { launch } from './browser.ts';
import { ADMIN, openShop } from './shop.ts';

const [program, minutes = '30'] = process.argv.slice(2);
const shop = await openShop(program!, 30 * 24);
const { store } = shop;
for (let days = 30; days > 0; days--) {
  await shop.sell(days * 24, (days - 1) * 24, Number(minutes));
  await shop.ask('auto-backup?full', []);
}
const count = (part: string): number => [...store.objects.keys()].filter((key) => key.includes(part)).length;
console.log(`${store.objects.size} objects: ${count('/log/')} log segments, ${count('/base/')} base backups, ${count('_db.sqlite3.gz')} full backups`);

const browser = await launch();
const leader = await shop.leader();
for (const latency of [0, 50]) {
  store.intercept = () => new Promise((resolve) => setTimeout(resolve, latency));
  for (const node of shop.nodes) {
    const page = await browser.newPage({ httpCredentials: ADMIN });
    // The size is measured separately.
    const sizeRequest = new Promise<() => Promise<void>>((resolve) => page.route('**/backups?size', (route) => resolve(() => route.fallback())));
    const measure = async (what: string, work: () => Promise<unknown>): Promise<void> => {
      store.requests.length = 0;
      const began = performance.now();
      await work();
      const kinds = Map.groupBy(store.requests, ({ method, key, range }) => `${method}${method !== 'LIST' && key.includes('/log/') ? ` of a segment${range ? ', ranged' : ''}` : ''}`);
      const requests = [...kinds].map(([kind, all]) => `${all.length} ${kind}`).join(', ');
      console.log(`${node === leader ? 'leader  ' : 'follower'} +${latency} ms, ${what}: ${Math.round(performance.now() - began)} ms; ${requests}`);
    };
    await measure('answer and timeline', async () => {
      await page.goto(`${node.url}/console/#/backup`);
      await Promise.all([page.getByText('to any time since').waitFor(), page.locator('.plot canvas').waitFor()]);
    });
    const [route] = await page.evaluate(() => performance.getEntriesByType('resource').filter(({ name }) => name.endsWith('/backups')).map(({ duration }) => duration));
    console.log(`    of which /backups took ${Math.round(route!)} ms`);
    await measure('size of the archive', async () => {
      await (await sizeRequest)();
      await page.getByText('the log archive takes').waitFor();
    });
    await page.close();
  }
}
await browser.close();
await shop.stop();
