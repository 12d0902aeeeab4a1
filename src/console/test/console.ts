/**
 * Visits every page of the console with Chromium, on a cluster whose leader is killed on the way.
 *
 * Usage: node console.ts PROGRAM [PICTURES]. PROGRAM is rqlited, and PICTURES a folder for pictures of the pages.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { browse } from './browse.ts';
import { launch, stepsOn } from './browser.ts';
import { execute, kill, start } from './cluster.ts';
import { health } from './health.ts';
import { look } from './look.ts';

const [program, pictures] = process.argv.slice(2);
const { nodes, stop } = await start(program!, {
  ids: ['n1', 'n2', 'n3'],
  backups: (dir) => ({ version: 1, type: 'file', interval: '2s', history: { every: '1s' }, sub: { dir, name: 'shop.sqlite.gz' } }),
});
const browser = await launch();
await execute(
  nodes[0]!.url,
  'CREATE TABLE customers(id INTEGER PRIMARY KEY, name TEXT NOT NULL, city TEXT)',
  'CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT, customer INTEGER REFERENCES customers, total REAL, note)',
  'CREATE INDEX orders_by_customer ON orders(customer)',
  "INSERT INTO customers(name, city) VALUES('Ada', 'London'), ('Grace', 'New York'), ('Edsger', 'Rotterdam')",
  'WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000) ' +
    'INSERT INTO orders(customer, total) SELECT i % 3 + 1, i * 1.5 FROM n',
  'INSERT INTO orders(customer, note) VALUES(1, 9007199254740993)',
);
const { node_id: leaderId } = await (await fetch(`${nodes[0]!.url}/status?key=store.leader`)).json();
const leader = nodes.find(({ id }) => id === leaderId)!;
const follower = nodes.find((node) => node !== leader)!;

const context = await browser.newContext({ viewport: { width: 1200, height: 800 }, acceptDownloads: true });
const page = await context.newPage();
page.setDefaultTimeout(60_000);
const requests: string[] = [];
const errors: string[] = [];
page.on('request', (request) => requests.push(request.url()));
page.on('pageerror', (error) => errors.push(error.message));
page.on('dialog', (dialog) => dialog.accept());

const step = stepsOn(page);

/** Opens a page by its link. */
async function open(name: string): Promise<void> {
  await page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name }).click();
  await page.getByRole('heading', { level: 1, name }).waitFor();
}

async function picture(name: string): Promise<void> {
  if (pictures) await page.screenshot({ path: join(pictures, `${name}.png`) });
}

/** Replaces the text in the editor, and runs it with the keyboard. */
async function run(sql: string): Promise<void> {
  await page.getByRole('textbox', { name: 'SQL' }).fill(sql);
  await page.keyboard.press('Control+Enter');
}

await step('the cluster page shows the leader', async () => {
  await page.goto(`${follower.url}/`);
  await page.getByText(`${leader.id} is the leader. 3 of 3 voters are reachable.`).waitFor();
  assert.equal(await page.getByRole('row').filter({ hasText: 'Follower' }).count(), 2);
  await page.getByText('Nothing has failed.').waitFor();
  await page.getByText(/^The backups were last checked \d+ \w+ ago/).waitFor();
});

await step('a problem that all nodes report is listed once', async () => {
  const json = { ready: true, problems: [{ kind: 'disk_low', severity: 'warning', text: 'the disk fills up' }] };
  await page.route(/key=health/, (route) => route.fulfill({ json }));
  await page.reload();
  await page.getByText(/^Nodes n\d, n\d, and n\d report this as a warning\.$/).waitFor();
  assert.equal(await page.getByText('The disk fills up.').count(), 1);
  await page.unroute(/key=health/);
});

await step('SQL is completed, run and exported', async () => {
  await open('Query');
  const editor = page.getByRole('textbox', { name: 'SQL' });
  await editor.fill('');
  await editor.pressSequentially('select * from cust');
  await page.getByRole('option', { name: 'customers' }).click();
  assert.equal(await editor.innerText(), 'select * from customers');

  await run("SELECT note FROM orders WHERE note NOTNULL;\nSELECT ';' AS semicolon, NULL AS missing; -- the end");
  await page.getByRole('cell', { name: '9007199254740993' }).waitFor();
  await page.getByRole('cell', { name: 'NULL' }).waitFor();
  const download = page.waitForEvent('download');
  await page.getByRole('button', { name: 'JSON', exact: true }).first().click();
  const exported = readFileSync(await (await download).path(), 'utf8');
  assert.equal(exported, '[\n{"note":9007199254740993}\n]\n');

  await run("SELECT '=1+1' AS formula");
  await page.getByRole('cell', { name: '=1+1' }).waitFor();
  await page.getByRole('button', { name: 'CSV', exact: true }).click();
  await page.getByText('1 cell escaped').waitFor();

  await run('SELECT id FROM orders LIMIT 100');
  await page.getByRole('button', { name: 'id', exact: true }).click();
  await page.getByText('Only these 100 rows are sorted.').waitFor();

  await run('CREATE TRIGGER t AFTER DELETE ON orders BEGIN SELECT 1; SELECT 2; END; SELECT * FROM nowhere');
  await page.getByText('no such table: nowhere').waitFor();
});

await step('a table is shown by a click, and its dates are those that are stored', async () => {
  await execute(
    follower.url,
    'CREATE TABLE films(title TEXT, released DATE, seen BOOLEAN)',
    "INSERT INTO films VALUES('Metropolis', 1927, 5), ('Solaris', '20.03.1972', 0)",
  );
  await open('Schema');
  await open('Query');
  await page.locator('.cm-content:focus').waitFor();
  await page.getByRole('link', { name: 'films' }).click();
  for (const name of ['1927', '20.03.1972', '5']) await page.getByRole('cell', { name, exact: true }).waitFor();
});

await step('a plan is a tree', async () => {
  await open('Query');
  await page.getByRole('textbox', { name: 'SQL' }).fill(
    'SELECT name, (SELECT sum(total) FROM orders WHERE customer = customers.id) AS spent\n' +
      "FROM customers WHERE city = 'London'",
  );
  await page.getByRole('button', { name: 'Plan' }).click();
  await page.getByText('SEARCH orders USING INDEX orders_by_customer').waitFor();
  await page.getByTitle('Full table scan').waitFor();
  await look(page, 'query-plan');
});

await step('the schema shows the rows and the definition of a table', async () => {
  await open('Schema');
  await page.getByRole('link', { name: '2,001 rows' }).waitFor();
  await page.getByRole('link', { name: 'orders' }).click();
  await page.getByText('index orders_by_customer', { exact: true }).waitFor();
});

/** Returns how many orders each customer has. */
async function orders(): Promise<Record<string, number>> {
  const query = 'SELECT customer, count(*) FROM orders GROUP BY customer';
  const answer = await (await fetch(`${follower.url}/db/query?q=${encodeURIComponent(query)}`)).json();
  return Object.fromEntries(answer.results[0].values);
}

await step('deleted orders are back within two minutes, and nothing that others write is lost', async () => {
  const before = await orders();
  await execute(follower.url, ['DELETE FROM orders WHERE customer = ?', 1]);
  let [isDone, written] = [false, 0];
  const others = (async () => {
    while (!isDone) await execute(leader.url, ['INSERT INTO orders(customer, total) VALUES(2, ?)', ++written]);
  })();
  others.catch(() => undefined);
  // These are the clicks of a user who has read no guide.
  const began = Date.now();
  await page.goto(`${follower.url}/`);
  await open('Recent writes');
  await page.getByRole('button', { name: 'DELETE' }).click();
  const mistake = page.getByRole('listitem').filter({ hasText: 'DELETE FROM orders' });
  await mistake.getByText(`${before[1]} rows changed`).waitFor();
  await mistake.getByText('from 127.0.0.1').waitFor();
  await page.getByText('INSERT INTO orders').first().waitFor({ state: 'detached' });
  await look(page, 'writes');
  await mistake.getByRole('link', { name: 'Undo' }).click();
  await page.getByText(`${before[1]} rows will come back.`).waitFor();
  await picture('comparison');
  await page.getByRole('button', { name: 'Undo the write' }).click();
  await page.getByText(`${before[1]} rows came back.`).waitFor();
  assert.ok(Date.now() - began < 120_000, 'it took too long');
  isDone = true;
  await others;
  assert.deepEqual(await orders(), { ...before, 2: before[2]! + written });

  // An undo can itself be undone.
  await page.getByRole('button', { name: 'Undo this' }).click();
  await page.getByText(`${before[1]} rows removed.`).waitFor();
  await page.getByRole('button', { name: 'Undo this' }).click();
  await page.getByText(`${before[1]} rows came back.`).waitFor();
  assert.deepEqual(await orders(), { ...before, 2: before[2]! + written });
});

await step('a time-travel query shows old rows, and a table can be restored', async () => {
  await execute(follower.url, 'UPDATE films SET seen = 7');
  await open('Recent writes');
  await page.getByRole('searchbox', { name: 'Find in the SQL' }).fill('update films');
  const write = page.getByRole('listitem').filter({ hasText: 'UPDATE films' });
  await write.getByRole('button', { name: 'Query the database before it' }).click();
  await page.getByText('Time travel').waitFor();
  await run('SELECT seen FROM films');
  await page.getByRole('cell', { name: '5', exact: true }).waitFor();
  await run('DELETE FROM films');
  await page.getByText('attempt to change database via query operation').waitFor();
  await page.getByRole('link', { name: 'Roll back to this point' }).click();
  await page.getByRole('checkbox', { name: 'films' }).check();
  const button = page.getByRole('button', { name: 'Roll back', exact: true });
  assert.equal(await button.isDisabled(), true);
  await page.getByRole('textbox', { name: 'Type films to confirm' }).fill('films');
  await button.click();
  await page.getByText('2 rows changed back.').waitFor();
  await open('Query');
  await page.getByRole('button', { name: 'Back to now' }).click();
  await run('SELECT seen FROM films');
  await page.getByRole('cell', { name: '5', exact: true }).waitFor();
  assert.equal(await page.getByText('Time travel').count(), 0);
});

await step('the database is compared with its automatic backup', async () => {
  await open('Backup');
  await page.getByRole('button', { name: 'Compare with the backup' }).click();
  await page.getByRole('checkbox', { name: 'The whole database' }).waitFor();
});

await step('a killed leader is replaced', async () => {
  await open('Cluster');
  await kill(leader.process);
  await page.getByText(/is the leader\. 2 of 3 voters are reachable\. If one more fails, the quorum is lost\./).waitFor();
  await page.getByRole('row').filter({ hasText: leader.id }).getByText('Unreachable').waitFor();
  const attention = page.getByRole('region', { name: 'What needs attention' });
  const problems = attention.getByRole('listitem').filter({ hasText: /reports? this as (an error|a warning)/ });
  await problems.filter({ hasText: `node ${leader.id} ` }).getByRole('link', { name: 'What to do' }).first().waitFor();
  await attention.getByText(`The health of ${leader.id} is unknown`).waitFor();
  assert.equal(await page.getByText('Nothing has failed').count(), 0);
  await look(page, 'failure');
});

await step('a backup can be restored', async () => {
  await open('Backup');
  const download = page.waitForEvent('download');
  await page.getByRole('link', { name: 'Download' }).click();
  const backup = readFileSync(await (await download).path());
  assert.equal(backup.subarray(0, 15).toString(), 'SQLite format 3');
  const count = Object.values(await orders()).reduce((sum, orders) => sum + orders);
  await execute(follower.url, 'DELETE FROM orders');

  await page.locator('input[type=file]').setInputFiles({ name: 'shop.sqlite', mimeType: '', buffer: backup });
  await look(page, 'backup-file');
  await page.getByRole('button', { name: 'Compare, then roll back' }).click();
  await page.getByText(`${count.toLocaleString('en')} rows will come back.`).waitFor();
  await page.getByRole('checkbox', { name: 'orders' }).check();
  await page.getByRole('textbox', { name: 'Type orders to confirm' }).fill('orders');
  await page.getByRole('button', { name: 'Roll back', exact: true }).click();
  await page.getByText(`${count.toLocaleString('en')} rows came back.`).waitFor();

  await execute(follower.url, 'DELETE FROM orders');
  await open('Backup');
  await page.locator('input[type=file]').setInputFiles({ name: 'shop.sqlite', mimeType: '', buffer: backup });
  await page.getByRole('button', { name: 'Restore without comparing' }).click();
  await page.getByText('Done. The cluster has the data of this file.').waitFor();
  await open('Query');
  await run('SELECT count(*) FROM orders');
  await page.getByRole('cell', { name: `${count}`, exact: true }).waitFor();
});

await step('a table is imported as its report says', async () => {
  const choose = (name: string, text: string) =>
    page.locator('input[type=file]').setInputFiles({ name, mimeType: '', buffer: Buffer.from(text, 'latin1') });
  await open('Import');
  await choose('products.csv', 'Our prices\r\n\r\nid;name;price;since\r\n1;K\xe4se;1,50;01/02/2024\r\n2;Brot;2,25;03/04/2024\r\n');
  await page.getByText('may begin with the day or with the month').waitFor();
  await page.getByRole('combobox', { name: /^Dates/ }).selectOption('Day first');
  await page.getByText('price: the comma is decimal').waitFor();
  await page.getByText('left out: 2 lines above the names').waitFor();
  await look(page, 'import-preview');
  await page.getByRole('button', { name: 'Import 2 rows' }).click();
  await page.getByText('Done. Imported 2 rows into products.').waitFor();
  await open('Query');
  await run("SELECT price || ' ' || since FROM products WHERE name = 'Käse'");
  await page.getByRole('cell', { name: '1.5 2024-02-01', exact: true }).waitFor();

  await open('Backup');
  await choose('products.csv', 'id,name,price\n3,Tee,free\n');
  await page.getByText("line 2: column price has 'free', but the table's column is for numbers").waitFor();
  await page.getByRole('textbox', { name: /^Text for NULL/ }).fill('free');
  await page.getByRole('button', { name: 'Import 1 row' }).waitFor();

  const create = JSON.stringify(['CREATE TABLE once(a UNIQUE ON CONFLICT IGNORE)']);
  await fetch(`${follower.url}/db/execute`, { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: create });
  await choose('once.csv', 'a\n1\n1\n');
  await page.getByRole('button', { name: 'Import 2 rows' }).click();
  await page.getByText('may have ignored or replaced some').waitFor();
});

await step('the status of each node can be seen', async () => {
  await open('Status');
  const other = nodes.find((node) => node !== leader && node !== follower)!;
  await page.getByRole('combobox', { name: /^Node/ }).selectOption(other.id);
  const { release } = await (await fetch(`${other.url}/status?key=build`)).json();
  const summary = page.getByRole('region', { name: 'At a glance' });
  await summary.getByText(other.id, { exact: true }).waitFor();
  await summary.getByText(`${release}, with the API of rqlite 10`).waitFor();
  await summary.locator('dt:text("Free disk space") + dd').getByText(/B$/).waitFor();
  await page.getByRole('searchbox', { name: 'Find a name or a value' }).fill('node_id');
  await page.locator('details').getByText(other.id, { exact: true }).first().waitFor();
  assert.equal(await page.getByText('compile_options').count(), 0);
  await look(page, 'status-search');
  await page.getByText('As JSON').click();
  await page.getByText(`"node_id": "${other.id}"`).first().waitFor();
});

await step('a phone shows every page without scrolling sideways', async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  await page.getByRole('button', { name: 'Dark' }).click();
  for (const name of ['Browse', 'Query', 'Schema', 'Import', 'Recent writes', 'Backup', 'Status', 'Cluster']) {
    await open(name);
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.equal(width, 360, name);
  }
  await open('Browse');
  await page.getByRole('navigation', { name: 'Tables' }).getByRole('link', { name: 'orders' }).click();
  await page.getByText(/^1–100 of/).waitFor();
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  await page.getByRole('button', { name: 'Light' }).click();
  await page.setViewportSize({ width: 1200, height: 800 });
});

await step('nothing comes from elsewhere', async () => {
  assert.deepEqual(requests.filter((url) => !url.startsWith(`${follower.url}/`) && !url.startsWith('blob:')), []);
});
await page.goto('about:blank');
await stop();

const visit = { page, step, picture, hasPictures: !!pictures };
await browse(program!, visit);
await health(program!, visit);

await step('no script fails', async () => assert.deepEqual(errors, []));
await browser.close();
