/**
 * Undoes mistakes with Chromium, on a node that has no flags, and names a recovery point on one with a log archive.
 *
 * Usage: node undo.ts PROGRAM, where PROGRAM is rqlited.
 */
import assert from 'node:assert/strict';
import { launch, stepsOn } from './browser.ts';
import { execute, start } from './cluster.ts';
import { look } from './look.ts';

const { url, stop } = await start(process.argv[2]!, {});
const browser = await launch();
const page = await (await browser.newContext({ timezoneId: 'Asia/Kolkata' })).newPage();
page.setDefaultTimeout(60_000);
const errors: string[] = [];
page.on('pageerror', (error) => errors.push(error.message));

const step = stepsOn(page);

async function value(sql: string): Promise<unknown> {
  const { results } = await (await fetch(`${url}/db/query?${new URLSearchParams({ q: sql })}`)).json();
  return results[0].values[0][0];
}

/** Opens the comparison for the newest write with this text. */
async function choose(text: string): Promise<void> {
  await page.getByRole('link', { name: 'All writes' }).click();
  await page.getByRole('listitem').filter({ hasText: text }).first().getByRole('link', { name: 'Undo …' }).click();
}

const NAMES = "SELECT group_concat(name, ' ' ORDER BY id) FROM users";
await execute(url, 'CREATE TABLE users(id INTEGER PRIMARY KEY, name, email NOT NULL)', "INSERT INTO users VALUES(1, 'Ada', 'a@x'), (2, 'Bo', 'b@x')");

await step('the first page says how far back one can go, and a dropped column comes back', async () => {
  await execute(url, 'ALTER TABLE users DROP COLUMN email');
  await page.goto(`${url}/console/`);
  await page.getByText(/^You can go back \d+ \w+ with what this node's own disk has/).waitFor();
  await page.getByRole('link', { name: 'Recent writes' }).click();
  await page.getByRole('listitem').filter({ hasText: 'DROP COLUMN' }).getByRole('link', { name: 'Undo …' }).click();
  await page.getByRole('button', { name: 'Undo the write' }).click();
  await page.getByRole('heading', { name: 'Done', exact: true }).waitFor();
  assert.equal(await value('SELECT email FROM users'), 'a@x');
});

await step('a part is undone only after the person has agreed', async () => {
  await execute(url, 'UPDATE users SET name = upper(name)');
  await execute(url, "UPDATE users SET name = 'Bob' WHERE id = 2");
  await choose('upper(name)');
  await page.getByRole('cell', { name: 'it was changed since' }).waitFor();
  const button = page.getByRole('button', { name: 'Undo the write' });
  assert.equal(await button.isDisabled(), true);
  await page.getByRole('checkbox', { name: 'Leave this row as it is' }).check();
  await button.click();
  await page.getByRole('heading', { name: 'Done in part' }).waitFor();
  assert.equal(await value(NAMES), 'Ada Bob');
});

await step('after a refusal, the table is restored beside the present one', async () => {
  await execute(url, 'ALTER TABLE users DROP COLUMN email');
  await execute(url, "INSERT INTO users VALUES(3, 'Cleo')");
  await choose('DROP COLUMN');
  await page.getByText("This can't be undone: later rows of users don't fit its old definition.").waitFor();
  await page.getByRole('button', { name: 'Copy the table' }).click();
  await page.getByText('2 rows came back.').waitFor();
  assert.equal(await value('SELECT email FROM users_before'), 'a@x');
});

await step('one of several queued requests is undone, and the list shows that', async () => {
  await Promise.all(
    ["INSERT INTO users VALUES(9, 'Dan')", 'DELETE FROM users WHERE id = 1'].map((sql) =>
      fetch(`${url}/db/execute?queue&wait`, { method: 'POST', body: JSON.stringify([sql]) }),
    ),
  );
  await page.getByRole('link', { name: 'All writes' }).click();
  // On a slow machine, each request has an entry of its own.
  await page.locator('li, .request').filter({ hasText: 'DELETE FROM users' }).last().getByRole('link', { name: 'Undo' }).click();
  await page.getByRole('button', { name: 'Undo the write' }).click();
  await page.getByText('1 row came back.').waitFor();
  assert.equal(await value(NAMES), 'Ada Bob Cleo Dan');
  await page.getByRole('link', { name: 'All writes' }).click();
  await page.getByRole('listitem').first().getByText(/^Write [\d.]+ was undone\.$/).waitFor();
});

await step('wrong prices are undone at the first try, while the shop sells ten products a second', async () => {
  await execute(
    url,
    'CREATE TABLE products(id INTEGER PRIMARY KEY, name, price, stock)',
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40) INSERT INTO products SELECT i, 'tea ' || i, 100 + i, 9999 FROM n",
  );
  const sales: Promise<unknown>[] = [];
  const shop = setInterval(() => sales.push(execute(url, `UPDATE products SET stock = stock - 1 WHERE id = ${1 + (sales.length % 40)}`)), 100);
  await page.getByRole('link', { name: 'Query', exact: true }).click();
  await page.getByRole('textbox', { name: 'SQL' }).fill('UPDATE products SET price = 0');
  for (const isMeant of [false, true]) {
    assert.equal(await value('SELECT min(price) FROM products'), 101);
    const asked = page.waitForEvent('dialog').then((dialog) => (isMeant ? dialog.accept() : dialog.dismiss()));
    await Promise.all([asked, page.getByRole('button', { name: 'Run', exact: true }).click()]);
  }
  await page.getByText(/^40 rows changed, /).waitFor();
  await execute(url, 'UPDATE products SET price = 5 WHERE id = 7');
  await page.getByRole('link', { name: 'Undo …' }).click();
  await page.getByText('39 rows will change back').waitFor();
  await look(page, 'prices-compared');
  await execute(url, 'UPDATE products SET price = 5 WHERE id = 8');
  await page.getByRole('checkbox', { name: 'Leave this row as it is' }).check();
  await page.getByRole('button', { name: 'Undo the write' }).click();
  await page.getByText("38 rows changed back. 2 rows couldn't go back.").waitFor();
  await look(page, 'prices-undone');
  clearInterval(shop);
  await Promise.all(sales);
  assert.equal(await value('SELECT sum(price = 100 + id) FROM products'), 38);
  assert.equal(await value('SELECT sum(9999 - stock) FROM products'), sales.length);
});

await step('a loop of deletes is undone at once', async () => {
  for (const id of [1, 2, 3]) await execute(url, `DELETE FROM products WHERE id = ${id}`, `UPDATE users SET name = ${id}`);
  await page.getByRole('link', { name: 'All writes' }).click();
  await page.getByRole('button', { name: 'DELETE', exact: true }).click();
  await page.getByRole('textbox', { name: 'Table' }).fill('products');
  await page.getByRole('link', { name: 'Undo these 3 writes' }).click();
  await page.getByRole('button', { name: 'Undo the write' }).click();
  await page.getByText('3 rows came back.').waitFor();
  assert.equal(await value('SELECT min(name) FROM users'), 3);
  await page.getByRole('link', { name: 'All writes' }).click();
});

await step("a time is read as it is typed, in the browser's zone", async () => {
  const field = page.getByRole('textbox', { name: 'From' });
  await field.fill('noon');
  await field.blur();
  await page.getByText('Type a time such as').waitFor();
  const asked = page.waitForRequest((request) => /from=2020-01-01T08%3A33%3A00/.test(request.url()));
  await field.fill('2020-01-01 14:03');
  await field.blur();
  await asked;
  assert.equal(await field.inputValue(), '2020-01-01 14:03:00');
  assert.deepEqual(errors, []);
});

await step('a state gets a name, and is restored by it', async () => {
  const other = await start(process.argv[2]!, { backups: (dir) => ({ type: 'file', history: {}, sub: { dir, name: 'db.gz' } }) });
  await execute(other.url, 'CREATE TABLE t AS SELECT 7 AS a');
  await page.goto(`${other.url}/console/#/backup`);
  for (const [name, answer] of [['10m', 'A name begins with a letter'], ['before-v2', 'The store has the present state as before-v2']]) {
    await page.getByPlaceholder('before-migration').fill(name!);
    await page.getByRole('button', { name: 'Name the present state' }).click();
    await page.getByText(answer!).waitFor();
  }
  await page.getByRole('link', { name: 'Look at it' }).waitFor();
  await look(page, 'names');
  await execute(other.url, 'DROP TABLE t');
  await page.getByRole('link', { name: 'Roll back …', exact: true }).click();
  await page.getByText('before-v2').first().waitFor();
  await page.getByRole('cell', { name: '7', exact: true }).waitFor({ state: 'attached' });
  await page.goto(`${other.url}/console/#/backup`);
  page.removeAllListeners('dialog').once('dialog', (dialog) => dialog.accept());
  await page.getByRole('button', { name: 'Remove the name' }).click();
  await page.getByText('The name before-v2 is removed').waitFor();
  assert.deepEqual(errors, []);
  await other.stop();
});

await browser.close();
await stop();
