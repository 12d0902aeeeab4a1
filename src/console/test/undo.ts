/**
 * Undoes mistakes with Chromium, on a node that has no flags.
 *
 * Usage: node undo.ts PROGRAM, where PROGRAM is rqlited.
 */
import assert from 'node:assert/strict';
import { launch } from './browser.ts';
import { execute, startSingleNode } from './cluster.ts';

const { url, stop } = await startSingleNode(process.argv[2]!, []);
const browser = await launch();
const page = await (await browser.newContext({ timezoneId: 'Asia/Kolkata' })).newPage();
page.setDefaultTimeout(60_000);
const errors: string[] = [];
page.on('pageerror', (error) => errors.push(error.message));

async function step(name: string, visit: () => Promise<void>): Promise<void> {
  try {
    await visit();
  } catch (error) {
    console.error(`FAILED: ${name}\n\nThe page:\n${await page.locator('body').innerText()}\n`);
    throw error;
  }
  console.log(`ok: ${name}`);
}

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
await execute(url, 'CREATE TABLE users(id INTEGER PRIMARY KEY, name, email)', "INSERT INTO users VALUES(1, 'Ada', 'a@x'), (2, 'Bo', 'b@x')");

await step('the first page says how far back one can go, and a dropped column comes back', async () => {
  await execute(url, 'ALTER TABLE users DROP COLUMN email');
  await page.goto(`${url}/console/`);
  await page.getByText('query the past back to the start of the cluster').getByRole('link', { name: 'undo writes' }).click();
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
  await page.getByText("This can't be undone: the table users has been written to since.").waitFor();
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

await browser.close();
await stop();
