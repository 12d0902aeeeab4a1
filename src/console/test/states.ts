/**
 * Visits the console of an empty database, of a standby, and of two clusters that conflict in one store.
 *
 * Usage: node states.ts PROGRAM, where PROGRAM is rqlited.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import type { Backups } from '../src/backup/backups.ts';
import { launch, stepsOn } from './browser.ts';
import { execute, kill, start, until } from './cluster.ts';
import { look } from './look.ts';
import { startStore } from './store.ts';

const [program = ''] = process.argv.slice(2);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
page.setDefaultTimeout(120_000);
const errors: string[] = [];
page.on('pageerror', (error) => errors.push(error.message));
page.on('dialog', (dialog) => dialog.accept());
const step = stepsOn(page);
const safety = page.getByRole('region', { name: 'Safety of the data' });

const plain = await start(program, {});

await step('an empty database greets its user with programs for this node', async () => {
  await page.goto(plain.url);
  await page.getByRole('heading', { name: 'Welcome' }).waitFor();
  await page.getByText('-backup s3://BUCKET/PATH').waitFor();
  await look(page, 'welcome');
  const interpreters: Record<string, string[]> = { Python: ['python3', '-'], JavaScript: [process.execPath, '--input-type=module'] };
  for (const name of ['Python', 'JavaScript', 'Go', 'Java', 'Rust']) {
    await page.getByRole('button', { name, exact: true }).click();
    await page.getByRole('button', { name, exact: true, pressed: true }).waitFor();
    const input = await page.getByRole('region', { name: 'Connect your application' }).locator('pre').innerText();
    assert.ok(input.includes(`"${plain.url}/db/request"`), name);
    const [command, ...flags] = interpreters[name] ?? [];
    if (command) assert.match(execFileSync(command, flags, { input, encoding: 'utf8' }), /Hello, world/);
  }
});

await step('the sample is loaded, and without backups the page says so and still finds a deletion', async () => {
  await page.getByRole('button', { name: 'Load the sample' }).click();
  await page.getByRole('link', { name: 'Browse its orders' }).click();
  await page.getByText('1–100 of 500 rows').waitFor();
  await execute(plain.url, "DELETE FROM orders WHERE status = 'shipped'");
  await page.getByRole('link', { name: 'Backup' }).click();
  await safety.getByRole('heading', { name: 'This database has no backups.' }).waitFor();
  await safety.getByText('-backup s3://BUCKET/PATH').waitFor();
  await page.getByRole('button', { name: '420 rows deleted' }).click();
  await page.getByRole('link', { name: 'Undo this write' }).waitFor();
  await look(page, 'no-backups');
  await page.getByRole('link', { name: 'Undo this write' }).click();
  await page.getByText('420 rows will come back.').waitFor();
});

await step('the greeting loads a file, and the timeline shows the load', async () => {
  const buffer = Buffer.from(await (await fetch(`${plain.url}/db/backup`)).arrayBuffer());
  await execute(plain.url, 'DROP TABLE orders', 'DROP TABLE products', 'DROP TABLE customers');
  await page.getByRole('link', { name: 'Browse', exact: true }).click();
  await page.getByText('This database has no tables.').waitFor();
  await look(page, 'no-tables');
  await page.getByRole('link', { name: 'Load a file or a sample' }).click();
  await page.locator('input[type=file]').setInputFiles({ name: 'shop.sqlite', mimeType: '', buffer });
  await page.getByRole('button', { name: 'Load the file' }).click();
  await page.getByText('Done. The cluster has the data of this file.').waitFor();
  await page.getByRole('link', { name: 'Backup', exact: true }).click();
  await page.getByRole('button', { name: /^Load, / }).waitFor();
});

// A real cluster needs weeks to get kept states, so this answer is made up.
await step('kept states, gaps and recoveries are drawn, and a moment in a gap gets a warning', async () => {
  const ago = (days: number): string => new Date(Date.now() - days * 86_400_000).toISOString();
  const state = (days: number): { at: string; time: string } => ({ at: `9f2c/${100 - days}`, time: ago(days) });
  const json: Backups = {
    now: ago(0),
    recent_from: ago(0.04),
    events: [{ kind: 'recovery', time: ago(2) }],
    changes: { from: ago(2), periods: [] },
    store: {
      location: 's3://bucket/shop', has_archive: true, unsaved_seconds: 0, checked_at: ago(0.1), check_error: '', error: '',
      ranges: [{ from: state(7), to: state(5) }, { from: state(4), to: state(0) }],
      gaps: [{ from: ago(5), to: ago(4) }],
      kept: [12, 11, 10, 9, 8].map(state),
      base_backups: [],
      points: [],
      full_backups: [],
      full_backup_count: 0,
    },
  };
  await page.route('**/backups', (route) => route.fulfill({ json }));
  await page.goto('about:blank');
  await page.goto(`${plain.url}/console/#/backup?time=${ago(4.5)}`);
  await safety.getByText('except in 1 gap, and to 5 older states').waitFor();
  await page.getByText('it lies in a gap').waitFor();
  await page.getByRole('button', { name: /^Recovery, / }).waitFor();
  await look(page, 'gap');
  await page.getByRole('slider').press('PageUp');
  await page.getByRole('heading', { name: 'The kept state of' }).waitFor();
  assert.match((await page.getByRole('link', { name: 'Browse as it was' }).getAttribute('href'))!, /at=9f2c%2F92$/);
  await page.unroute('**/backups');
});

await step('the writes of the last minutes are drawn exactly, and the list beside a moment follows a refresh', async () => {
  await page.goto('about:blank');
  await page.goto(`${plain.url}/console/#/backup?time=${new Date().toISOString()}`);
  await page.getByText('Nothing was written until').waitFor();
  await execute(plain.url, 'DELETE FROM orders WHERE id = 500');
  await page.getByRole('button', { name: 'Refresh' }).click();
  await page.getByText('DELETE FROM orders WHERE id = 500').waitFor();
  await page.getByText('Bars are averages').waitFor({ state: 'detached' });
});

await step('a node that hangs leaves no old answer on the page', async () => {
  plain.nodes[0]!.process.kill('SIGSTOP');
  await safety.getByRole('heading', { name: 'The state of the backups is unknown.' }).waitFor();
});
await plain.stop();

const store = await startStore();
const { environment } = store;
const backUp = (url: string): Promise<Response> => fetch(`${url}/auto-backup`, { method: 'POST' });

await step('a standby shows its lag, and is promoted only by force while production may run', async () => {
  const production = await start(program, { flags: ['-backup', 's3://bucket/standby'], environment });
  await execute(production.url, 'CREATE TABLE orders AS SELECT 1 AS id');
  await backUp(production.url);
  const standby = await start(program, { flags: ['-follow', 's3://bucket/standby'], environment });
  await page.goto(`${standby.url}/console/#/backup`);
  await safety.getByText(/^This standby is at most \d+ \w+ behind/).waitFor();
  await page.getByRole('button', { name: 'Promote this standby' }).click();
  await page.getByRole('alert').getByText(/production/i).waitFor();
  await look(page, 'standby');
  await kill(production.nodes[0]!.process);
  await page.getByRole('checkbox', { name: 'I know that production is gone' }).check();
  await page.getByRole('button', { name: 'Promote this standby' }).click();
  await page.getByText('This node is now production').waitFor();
  await execute(standby.url, 'INSERT INTO orders VALUES(2)');
  await page.getByRole('region', { name: 'Timeline' }).waitFor();
  await page.goto('about:blank');
  await Promise.all([production.stop(), standby.stop()]);
});

await step('a conflict is not called safe, lists the candidates, and ends with a promotion', async () => {
  const backups = (): object => ({ type: 's3', history: { every: '1s' }, sub: { bucket: 'bucket', path: 'conflict.gz' } });
  const [one, other] = [await start(program, { backups, environment }), await start(program, { backups, environment })];
  await execute(one.url, 'CREATE TABLE one(a)');
  await backUp(one.url);
  await execute(other.url, 'CREATE TABLE other(a)');
  await until('the conflict is noticed', async () => (await (await backUp(other.url)).text()).includes('recovery'));
  await page.goto(`${other.url}/console/#/backup`);
  await safety.getByRole('heading', { name: "A recovery wouldn't take this cluster." }).waitFor();
  await page.getByRole('listitem').filter({ hasText: 'This cluster lacks' }).first().waitFor();
  await look(page, 'conflict');
  await page.getByRole('button', { name: 'Promote this cluster' }).click();
  await page.getByText('Recoveries now take this cluster.').waitFor();
  await safety.getByRole('heading', { name: /^Your data is/ }).waitFor();
  await page.goto('about:blank');
  await Promise.all([one.stop(), other.stop()]);
});

await step('no script fails', async () => assert.deepEqual(errors, []));
await browser.close();
store.stop();
