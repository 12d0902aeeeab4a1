/**
 * Finds mass deletions on the timeline of three nodes with six days of archive, and brings the rows back while an
 * application writes.
 *
 * Usage: node timeline.ts PROGRAM [PICTURES]. PROGRAM is rqlited, and PICTURES a folder for the pictures of the guide.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Locator, Page } from 'playwright-core';
import { launch, stepsOn } from './browser.ts';
import { kill, type User } from './cluster.ts';
import { gestures } from './gestures.ts';
import { look } from './look.ts';
import { ADMIN, openShop, READER } from './shop.ts';

const [program, pictures] = process.argv.slice(2);
const shop = await openShop(program!, 146);
const { nodes, store, ask, value } = shop;

/** Deletes the orders that meet a condition, and returns their number as the page shows it. */
async function remove(condition: string): Promise<string> {
  const { results } = await ask<{ results: { rows_affected: number }[] }>('db/execute', [`DELETE FROM orders WHERE ${condition}`]);
  return results[0]!.rows_affected.toLocaleString('en');
}

const MARKUP = '<img src=x onerror=alert(1)>';
let [first, second] = ['', ''];
const EVENTS: [hoursAgo: number, happen: () => Promise<unknown>][] = [
  [122, () => ask('auto-backup?full', [])],
  [107, () => ask('recovery-points?name=before-migration', [])],
  [98, () => ask('auto-backup?full', [])],
  [79, async () => (second = await remove(`id <= 300 AND status != '${MARKUP}'`))],
  [74, () => ask('auto-backup?full', [])],
  [58, () => ask('recovery-points?name=release-2.4', [])],
  [50, () => ask('auto-backup?full', [])],
  [33, async () => (first = await remove("status = 'shipped'"))],
  [26, () => ask('auto-backup?full', [])],
  [2, () => ask('auto-backup?full', [])],
  [0, async () => {}],
];
for (const [at, [hoursAgo, happen]] of EVENTS.entries()) {
  await shop.sell(EVENTS[at - 1]?.[0] ?? 146, hoursAgo, 60);
  await happen();
}

const browser = await launch();
const errors: string[] = [];
async function visit(user: User, options: { hasTouch?: boolean } = {}): Promise<Page> {
  const context = await browser.newContext({ httpCredentials: user, viewport: { width: 1280, height: 816 }, deviceScaleFactor: pictures ? 1.5 : 1, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(60_000);
  page.on('pageerror', (error) => errors.push(error.message));
  page.on('response', (response) => response.status() === 401 && !response.url().endsWith('/console/') && errors.push(`401: ${response.url()}`));
  return page;
}
const page = await visit(ADMIN);
const step = stepsOn(page);
const leader = await shop.leader();
const follower = nodes.find((node) => node !== leader)!;
const safety = page.getByRole('region', { name: 'Safety of the data' });
const link = (page: Page, name: string): Locator => page.getByRole('link', { name });

/** Returns the first lines of a node's page, without the ages, which grow. */
async function answerOf(url: string): Promise<string> {
  await page.goto(`${url}/console/#/backup`);
  await safety.getByRole('heading', { name: 'Your data is safe.' }).waitFor();
  await safety.getByText('you would lose nothing').waitFor();
  return (await safety.innerText()).replace(/\d+ \w+ ago/, '');
}

/** Chooses a mass deletion on the timeline, and checks that the table had the rows right before it. */
async function lookBefore(page: Page, url: string, rows: string): Promise<void> {
  await page.goto('about:blank');
  await page.goto(`${url}/console/#/backup`);
  await page.getByRole('button', { name: `${rows} rows deleted` }).click();
  await page.getByRole('button', { name: /DELETE FROM orders/, pressed: true }).waitFor();
  await link(page, 'Browse as it was').click();
  await page.getByRole('heading', { name: 'orders' }).waitFor();
  await page.getByText(/^1–100 of/).waitFor();
  assert.equal(await page.getByRole('cell').first().innerText(), rows === first ? '301' : '1');
  await page.goBack();
}

/** Undoes the chosen deletion while an application writes, and checks that no order is missing. */
async function bringBack(rows: string): Promise<void> {
  const before = await value('SELECT count(*) FROM orders');
  let [isDone, written] = [false, 0];
  const application = (async () => {
    for (; !isDone; written++) await ask('db/execute', ["INSERT INTO orders(customer, total, status) VALUES(1, 5, 'paid')"]);
  })();
  await link(page, 'Undo this write').click();
  await page.getByText(`${rows} rows will come back.`).waitFor();
  await page.getByRole('button', { name: 'Undo the write' }).click();
  await page.getByText(`${rows} rows came back.`).waitFor();
  isDone = true;
  await application;
  assert.ok(written > 0);
  assert.equal(await value('SELECT count(*) FROM orders'), before + written + Number(rows.replace(',', '')));
  console.log(`    ${rows} rows came back, and the application wrote ${written} meanwhile`);
}

await step('every node gives the same answer, and opening the page asks for neither the log nor a past state', async () => {
  await ask('auto-backup', []);
  const asked: string[] = [];
  page.on('request', (request) => asked.push(request.url()));
  const answers: string[] = [];
  for (const { url } of nodes) answers.push(await answerOf(url));
  assert.match(answers[0]!, /You can go back\s+6 days\s+to any time since/);
  assert.equal(new Set(answers).size, 1, answers.join('\n\n'));
  await page.getByText(/^Beside them, the log archive takes [\d.]+ .B in [\d,]+ objects/).waitFor();
  assert.deepEqual(asked.filter((url) => /\/db\/log|[?&]at=/.test(url)), []);
  await look(page, 'backup');
});

await step('a moment shows its writes as text, and can be downloaded, queried and named', async () => {
  await page.getByRole('button', { name: `${second} rows deleted` }).click();
  await page.getByText(MARKUP).waitFor();
  assert.equal(await page.getByRole('main').locator('img').count(), 0);
  await page.getByRole('button', { name: `${first} rows deleted` }).click();
  await page.getByRole('button', { name: /status = 'shipped'.*−/, pressed: true }).waitFor();
  await look(page, 'moment');
  await page.mouse.move(0, 0);
  if (pictures) await page.screenshot({ path: join(pictures, 'timeline.png') });
  const download = page.waitForEvent('download');
  await link(page, 'Download it').click();
  assert.equal(readFileSync(await (await download).path()).subarray(0, 15).toString(), 'SQLite format 3');
  await page.getByRole('button', { name: 'Query as it was' }).click();
  await page.getByRole('textbox', { name: 'SQL' }).fill("SELECT count(*) FROM orders WHERE status = 'shipped'");
  await page.keyboard.press('Control+Enter');
  await page.getByRole('cell', { name: first.replace(',', ''), exact: true }).waitFor();
  await look(page, 'query-past');
  await page.getByRole('button', { name: 'Back to now' }).click();
  await page.goBack();
  await page.getByRole('button', { name: 'Name it' }).click();
  await page.getByText('Only a base backup can get a name.').waitFor();
  await page.keyboard.type('last-good');
  await page.keyboard.press('Enter');
  await page.getByText('The store has that state as last-good.').waitFor();
  await page.getByRole('region', { name: 'Named recovery points' }).getByText('last-good').waitFor();
  const { results } = await ask<{ results: { values: number[][] }[] }>('db/query?at=last-good', ['SELECT count(*) FROM orders WHERE id = 301']);
  assert.deepEqual(results[0]!.values, [[1]]);
});

await gestures(await visit(ADMIN, { hasTouch: true }), follower.url, `${first} rows deleted`);

const reader = await visit(READER);
await stepsOn(reader)('an account that may only read finds the deletion and its rows, and is told what it lacks', async () => {
  await lookBefore(reader, follower.url, first);
  await reader.getByText('To bring rows back, your user needs the permission restore.').waitFor();
  assert.equal(await reader.getByRole('button', { name: /Back up now|Name|Remove/ }).count() + (await link(reader, 'Download').count()), 0);
  await look(reader, 'reader');
  await link(reader, 'Preview the undo').click();
  await reader.getByText(`${first} rows will come back.`).waitFor();
  assert.equal(await reader.getByRole('button', { name: /Undo|Roll back|Restore|Copy/ }).count(), 0);
  await reader.close();
});

await step('a mass deletion is found, looked at and undone while an application writes', async () => {
  await lookBefore(page, follower.url, first);
  await bringBack(first);
});

await step('a backup shows its progress, and then is in the list', async () => {
  await page.goto(`${follower.url}/console/#/backup`);
  const list = page.getByRole('region', { name: 'Full backups' }).getByRole('listitem');
  const newest = await list.first().innerText();
  let release = (): void => {};
  const held = new Promise<void>((resolve) => (release = resolve));
  store.intercept = async (method, key) => (method === 'PUT' && key.endsWith('_db.sqlite3.gz') ? held : undefined);
  await page.getByRole('button', { name: 'Back up now' }).click();
  await safety.getByText(/B of [\d.]+ .B/).waitFor();
  release();
  await page.getByText('The backup is complete.').waitFor();
  await list.nth(1).filter({ hasText: newest.split('\n')[1] }).waitFor();
});

await step('every other page passes the accessibility checker', async () => {
  const pages = { '': 'The last hour', past: 'Older writes', 'browse/orders': '1–100 of', query: 'customers', schema: '200 rows', 'schema/orders': 'Browse the rows', import: 'Choose a file', status: 'Free disk space', start: 'Backups are on', help: 'Requests fail' };
  for (const [path, text] of Object.entries(pages)) {
    await page.goto(`${follower.url}/console/#/${path}`);
    await page.getByRole('main').getByText(text).first().waitFor();
    await look(page, `page-${path.replace('/', '-') || 'cluster'}`);
    if (pictures && !path) await page.screenshot({ path: join(pictures, 'cluster.png'), clip: { x: 0, y: 0, width: 1280, height: 578 } });
  }
});

await step('after a failover, another deletion is found and undone, and a restarted node gives the same answer', async () => {
  await kill((await shop.leader()).process);
  const { url } = await shop.leader();
  await lookBefore(page, url, second);
  await bringBack(second);
  const killed = nodes.find(({ process }) => process.killed)!;
  await killed.restart();
  await ask('auto-backup', []);
  assert.equal(await answerOf(killed.url), await answerOf(url));
  await page.goto(`${killed.url}/console/#/backup`);
  await page.getByRole('button', { name: `${first} rows deleted` }).waitFor();
});

await step('a table is rolled back to a named point after a confirmation', async () => {
  await page.getByRole('button', { name: /^release-2\.4, / }).click();
  await link(page, 'Compare, roll back').click();
  await page.getByRole('checkbox', { name: 'carts' }).check();
  await page.getByRole('textbox', { name: 'Type carts to confirm' }).fill('carts');
  await look(page, 'roll-back');
  await page.getByRole('button', { name: 'Roll back', exact: true }).click();
  await page.getByText(/carts: [\d,]+ rows came back/).waitFor();
});

await step('a store that refuses all requests is not called safe', async () => {
  store.intercept = async () => 403;
  await link(page, 'The timeline').click();
  await safety.getByText('You can go back an unknown time').waitFor();
  assert.doesNotMatch(await safety.getByRole('heading').innerText(), /safe/);
  await look(page, 'store-refuses');
});

await step('no script fails, and no request lacks a permission', async () => assert.deepEqual(errors, []));
await browser.close();
await shop.stop();
