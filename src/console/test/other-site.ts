/**
 * Somebody logs in to the console with Chromium, and then opens a page of another site. Its forms must not be able to write
 * with the password that the browser remembers. Another user may do less, and is only offered that.
 *
 * Usage: node other-site.ts PROGRAM. PROGRAM is rqlited.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { launch } from './browser.ts';
import { start } from './cluster.ts';

const [program] = process.argv.slice(2);
const password = { username: 'admin', password: 'geheim' };
const reader = { username: 'reader', password: 'lesen' };
const node = await start(program!, {
  users: [
    { ...password, perms: ['all'] },
    { ...reader, perms: ['query', 'status', 'ui'] },
  ],
});

/** A page with a form for each type that a form can have. Each would create a table. */
const forms = ['text/plain', 'multipart/form-data', 'application/x-www-form-urlencoded'].map((type, at) => {
  const [sql, json] = [`CREATE TABLE evil${at}(v) --`, `["CREATE TABLE evil${at}(v)", "`];
  const name = type === 'text/plain' ? sql : json;
  return `<form method="post" enctype="${type}" action="${node.url}/db/execute">
    <input type="hidden" name='${name.replaceAll('"', '&quot;')}' value='"]'><button>${type}</button></form>`;
});
const site = createServer((_, answer) => answer.setHeader('Content-Type', 'text/html').end(forms.join('\n')));
await once(site.listen(0, '127.0.0.1'), 'listening');
// For the browser, this name and the node's address are different sites.
const evil = `http://localhost:${(site.address() as AddressInfo).port}/`;

const browser = await launch();
const context = await browser.newContext({ httpCredentials: password });
const page = await context.newPage();
page.setDefaultTimeout(60_000);
await page.goto(`${node.url}/console/`);
await page.getByText(/is the leader\./).waitFor();

for (const type of ['text/plain', 'multipart/form-data', 'application/x-www-form-urlencoded']) {
  await page.goto(evil);
  const answered = page.waitForResponse(`${node.url}/db/execute`);
  await page.getByRole('button', { name: type }).click();
  console.log(`${type}: ${(await answered).status()}`);
}

// The console itself still can write, and finds no table of the other site.
await page.goto(`${node.url}/console/#/query`);
const tables = await page.evaluate(async () => {
  const headers = { 'Content-Type': 'application/json' };
  const statements = JSON.stringify(['CREATE TABLE own(v)', 'SELECT group_concat(name) AS names FROM sqlite_schema']);
  const answer = await fetch('../db/request', { method: 'POST', headers, body: statements });
  return (await answer.json()).results[1].values[0][0];
});
assert.equal(tables, 'own');
console.log('ok: a page of another site can not write');

// What somebody has typed is gone with the tab, unless they have asked for more.
await page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name: 'Query' }).click();
await page.getByRole('textbox', { name: 'SQL' }).fill("SELECT 'a secret'");
await page.keyboard.press('Control+Enter');
await page.getByRole('cell', { name: 'a secret' }).waitFor();
const stored = () => page.evaluate(() => JSON.stringify(localStorage).includes('a secret'));
assert.equal(await stored(), false);
await page.getByText('History').click();
// The page moves it a moment after the click.
const becomes = (wanted: boolean) =>
  page.waitForFunction((wanted) => JSON.stringify(localStorage).includes('a secret') === wanted, wanted);
await page.getByRole('checkbox', { name: 'Keep when this tab is closed' }).check();
await becomes(true);
await page.getByRole('checkbox', { name: 'Keep when this tab is closed' }).uncheck();
await becomes(false);
console.log('ok: statements stay only as long as the tab');

// Others get no buttons for what they may not do, and no request fails for it: then the browser would ask for a password.
const other = await (await browser.newContext({ httpCredentials: reader })).newPage();
const refused: string[] = [];
other.on('response', (response) => response.status() === 401 && refused.push(response.url()));
await other.goto(`${node.url}/console/#/past`);
await other.getByText('CREATE TABLE own(v)').waitFor();
await other.getByText('your user also needs the permission').waitFor();
await other.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name: 'Query' }).click();
await other.getByRole('button', { name: 'Run' }).waitFor();
assert.equal(await other.getByText('Recovery point').count(), 0);
await other.goto(`${node.url}/console/#/backup?time=${new Date().toISOString()}`);
await other.getByRole('list', { name: 'The writes around it' }).getByText('CREATE TABLE own(v)').waitFor();
await other.getByText('To look at this state, your user needs the permission history.').waitFor();
assert.equal(await other.getByRole('main').getByRole('link').count(), 0);
// The first request is sent without a password.
assert.deepEqual(refused.filter((url) => !url.endsWith('/console/')), []);
console.log('ok: users are only offered what they may do');

await browser.close();
site.close();
await node.stop();
