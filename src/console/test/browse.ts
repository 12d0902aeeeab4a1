/** Browses tables on a node of its own, and compares the pages with plain SQL. `console.ts` calls this. */
import assert from 'node:assert/strict';
import type { Page, Route } from 'playwright-core';
import type { Visit } from './browser.ts';
import { execute, start } from './cluster.ts';

const numbers = (count: number) => `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${count})`;

const ODD_NAME = `a/b "c" 'd' 50%?#é`;
const ODD = `"${ODD_NAME.replaceAll('"', '""')}"`;

/** The first column of each large table identifies the row. The others have many ties, so that pages end within them. */
const TABLES = [
  'CREATE TABLE mixed(n INTEGER, rowid, value, word TEXT COLLATE NOCASE, real REAL, huge TEXT, twice AS (n % 3 * 2))',
  `${numbers(230)} INSERT INTO mixed(oid, n, rowid, value, word, real, huge) SELECT 9007199254740992 + i, i, i % 2,
    CASE i % 8 WHEN 0 THEN 9007199254740992 + i % 3 WHEN 1 THEN x'00ff' WHEN 2 THEN 'x''00ff''' WHEN 3 THEN '7' WHEN 4 THEN 7
      WHEN 5 THEN CAST(x'ff' AS TEXT) WHEN 6 THEN 1e999 END,
    CASE i % 9 WHEN 0 THEN '50%' WHEN 1 THEN 'a_b' WHEN 2 THEN 'A_B' WHEN 3 THEN 'axb 50' END,
    0.1 * (i % 4) + 0.2, printf('%.1100c', 'x') || (i % 3) FROM n`,
  `CREATE TABLE ${ODD}("n ""%", a TEXT COLLATE NOCASE, b, PRIMARY KEY(a COLLATE BINARY, b DESC)) WITHOUT ROWID`,
  `${numbers(230)} INSERT INTO ${ODD} SELECT i, iif(i % 2, 'a', 'A'), i / 2 FROM n`,
  'CREATE VIEW newest AS SELECT n, twice FROM mixed ORDER BY n DESC',
  'CREATE VIRTUAL TABLE notes USING fts5(n, body)',
  `${numbers(200)} INSERT INTO notes SELECT i, 'word ' || (i % 3) FROM n`,
  'CREATE TABLE shops(country, number, name, PRIMARY KEY(number, country))',
  'CREATE TABLE sales(id INTEGER PRIMARY KEY, land, shop, FOREIGN KEY(shop, land) REFERENCES SHOPS)',
  "INSERT INTO shops VALUES('de', 9007199254740993, 'Berlin'), ('fr', 9007199254740993, 'Paris'), ('fr', 9007199254740992, 'Lyon')",
  "INSERT INTO sales VALUES(1, 'fr', 9007199254740993), (2, 'de', 9007199254740993), (3, 'fr', 9007199254740993), (4, NULL, 1)",
  'CREATE TABLE cells(a, b, c, d, e, f)',
  "INSERT INTO cells VALUES(-9223372036854775808, 2.0, NULL, x'00ff', zeroblob(3000000), printf('%.2000000c', 'y'))",
  'CREATE TABLE empty(a)',
  'CREATE VIEW broken AS SELECT abs(a) FROM cells',
];

/** A table, the parameters of the console's URL, and the SQL after the table's name that gives the same rows. */
const WALKS: [table: string, parameters: string, sql: string][] = [
  ['mixed', '', 'ORDER BY oid'],
  ['mixed', 'asc=value', 'ORDER BY value, oid'],
  ['mixed', 'desc=value', 'ORDER BY value DESC, oid DESC'],
  ['mixed', 'asc=word', 'ORDER BY word, oid'],
  ['mixed', 'desc=word', 'ORDER BY word DESC, oid DESC'],
  ['mixed', 'desc=real&where=n&op=gt&value=9', 'WHERE n > 9 ORDER BY real DESC, oid DESC'],
  ['mixed', 'desc=huge', 'ORDER BY huge DESC, oid DESC'],
  ['mixed', 'asc=twice&where=word&op=ne&value=50%25', "WHERE word IS NOT '50%' ORDER BY twice, oid"],
  ['mixed', 'where=word&op=contains&value=%25', "WHERE instr(word, '%')"],
  ['mixed', 'where=word&op=contains&value=a_b', "WHERE word = 'a_b'"],
  ['mixed', 'where=value&op=eq&value=7&where=word&op=null', "WHERE value IN (7, '7') AND word IS NULL"],
  ['mixed', "where=value&op=eq&value=x'00ff'", 'WHERE n % 8 IN (1, 2)'],
  [ODD_NAME, '', 'ORDER BY a COLLATE BINARY, b'],
  [ODD_NAME, 'desc=b', 'ORDER BY b DESC, a COLLATE BINARY DESC'],
  ['newest', '', ''],
  ['newest', 'asc=twice', 'ORDER BY twice, n'],
  ['notes', 'desc=body', 'ORDER BY body DESC, rowid DESC'],
];

export async function browse(program: string, { page, step, picture, hasPictures }: Visit): Promise<void> {
  const { url, stop } = await start(program, {});
  await execute(url, ...TABLES);
  const button = (name: string) => page.getByRole('button', { name, exact: true });
  const link = (name: string) => page.getByRole('article').getByRole('link', { name, exact: true });
  const open = (table: string, parameters = '') =>
    load(page, () => page.goto(`${url}/console/#/browse/${encodeURIComponent(table)}?${parameters}`));
  const press = (name: string) => load(page, () => button(name).press('Enter'));
  const column = (index = 1) => page.locator(`article td:nth-child(${index})`).allTextContents();
  /** Returns the first column of each page, from the present one on. */
  const walk = async (direction: string) => {
    const pages = [await column()];
    while (await button(direction).isEnabled()) {
      assert.ok(pages.length < 5, 'the pages never end');
      await press(direction);
      pages.push(await column());
    }
    return pages;
  };

  await step('the pages of a table have the rows of one query, forwards and backwards', async () => {
    for (const [table, parameters, sql] of WALKS) {
      const query = new URLSearchParams({ q: `SELECT * FROM ${table === ODD_NAME ? ODD : table} ${sql}`, stored: '' });
      const { results } = await (await fetch(`${url}/db/query?${query}`)).json();
      const expected: string[] = results[0].values.map(([first]: unknown[]) => String(first));
      await open(table, parameters);
      assert.deepEqual((await walk('Next')).flat(), expected, `${table} ${parameters}`);
      await page.getByText(new RegExp(`–${expected.length} of ${expected.length} (matching )?rows`)).waitFor();
      if (expected.length <= 100) continue;
      await open(table, `${parameters}&page=last`);
      assert.deepEqual((await walk('Previous')).reverse().flat(), expected, `${table} ${parameters}, backwards`);
    }
  });

  await step('the server sorts and filters, and Back returns to the same page', async () => {
    await page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name: 'Query' }).click();
    await load(page, () => page.getByRole('link', { name: 'mixed' }).click());
    await press('n');
    await press('n ↑');
    assert.equal((await column())[0], '230');
    await press('Last');
    await page.getByText('201–230 of 230 rows').waitFor();
    assert.equal(await page.locator(':focus').textContent(), 'Last');
    await page.getByRole('combobox', { name: 'Operator' }).selectOption('≤');
    await page.getByRole('textbox', { name: 'Value' }).fill('3');
    await load(page, () => page.keyboard.press('Enter'));
    assert.deepEqual(await column(), ['3', '2', '1']);
    await load(page, () => page.goBack());
    assert.equal((await column())[0], '30');
    await press('First');
    assert.equal((await column())[0], '230');
  });

  await step('a write between two pages skips no row', async () => {
    await execute(url, 'DELETE FROM mixed WHERE n > 220');
    await press('Next');
    assert.equal((await column())[0], '130');
  });

  await step('values are exact, huge ones are cut, and errors are shown', async () => {
    await open('cells');
    const cells = await page.getByRole('cell').allTextContents();
    assert.deepEqual(cells.slice(0, 4), ['-9223372036854775808', '2.0', 'NULL', "x'00ff'"]);
    assert.match(cells[4]!, /^\(start of 3 MB\) x'0{128}…$/);
    assert.match(cells[5]!, /^\(start of 2 MB\) y{10000}…$/);
    await open('empty');
    await page.getByText('There are no rows.').waitFor();
    for (const [table, parameters, error] of [
      ['broken', '', 'integer overflow'],
      ['mixed', 'asc=gone', 'no such column'],
      ['gone', '', 'There is no table gone.'],
    ]) {
      await open(table!, parameters);
      await page.getByRole('alert').getByText(error!).waitFor();
      assert.deepEqual(await column(), []);
    }
  });

  await step('a slow count delays no rows, and a late answer replaces no newer one', async () => {
    const held: Route[] = [];
    const isSlow = (body: string | null) => !!body && (body.includes('count(*)') || body.includes('.%Berlin%'));
    await page.route('**/db/query?*', (route) => (isSlow(route.request().postData()) ? void held.push(route) : route.fallback()));
    await open('notes');
    await page.getByText('Rows 1–100').waitFor();
    await open('shops');
    const isBerlin = (request: { postData: () => string | null }) => !!request.postData()?.includes('.%Berlin%');
    const sent = page.waitForRequest(isBerlin);
    await page.goto(`${url}/console/#/browse/shops?where=name&op=contains&value=Berlin`);
    await sent;
    const cancelled = page.waitForEvent('requestfailed', isBerlin);
    await open('shops', 'where=name&op=contains&value=Lyon');
    await Promise.all(held.map((route) => route.fallback()));
    await page.unroute('**/db/query?*');
    await cancelled;
    assert.deepEqual(await column(3), ['Lyon']);
  });

  await step('links follow a composite foreign key in both directions, also in the past', async () => {
    await execute(url, 'DELETE FROM sales WHERE id = 3');
    await page.getByRole('link', { name: 'Recent writes' }).click();
    const write = page.getByRole('listitem').filter({ hasText: 'DELETE FROM sales' });
    await load(page, () => write.getByRole('link', { name: 'Browse before it' }).click());
    assert.equal(await link('1').count(), 0, 'a key with a NULL refers to nothing');
    await load(page, () => link('fr').first().click());
    assert.deepEqual(await column(3), ['Paris']);
    await load(page, () => link('sales').click());
    assert.deepEqual(await column(), ['1', '3']);
    await link('Definition').click();
    await link('Browse the rows').waitFor();
    assert.equal(await page.getByRole('button', { name: 'Drop' }).count(), 0);
    await page.getByRole('link', { name: 'All tables' }).click();
    await page.getByRole('row', { name: 'sales 4 rows 4.1 kB' }).waitFor();
    await page.goBack();
    await page.goBack();
    await press('Back to now');
    assert.deepEqual(await column(), ['1']);
  });

  await step('the schema opens with rows and sizes, and a table can be dropped', async () => {
    await page.getByRole('link', { name: 'Schema' }).click();
    await page.getByText(/^The database has [\d.]+ MB in 7 tables/).waitFor();
    await page.getByRole('row', { name: 'shops 3 rows 4.1 kB 4.1 kB' }).waitFor();
    await page.getByRole('row', { name: /^notes 200 rows [\d.]+ kB/ }).waitFor();
    await page.getByRole('link', { name: 'empty' }).click();
    await button('Drop this table').click();
    await page.getByText('in 6 tables').waitFor();
  });
  await page.goto('about:blank');
  await stop();
  if (hasPictures) await step('a million rows', () => pictureMillion(program, page, picture));
}

/** Does something that changes the rows, and waits for the new ones or an error. */
async function load(page: Page, action: () => Promise<unknown>): Promise<void> {
  const isPage = (body: string | null) => !!body && (body.includes(' OFFSET ') || body.includes("pragma_table_list('gone')"));
  await Promise.all([page.waitForRequest((request) => isPage(request.postData())), action()]);
  await page.waitForFunction(() => document.querySelector('article[aria-busy=false]'));
}

async function pictureMillion(program: string, page: Page, picture: Visit['picture']): Promise<void> {
  const { url, stop } = await start(program, {});
  await execute(
    url,
    'CREATE TABLE customers(id INTEGER PRIMARY KEY, name TEXT NOT NULL)',
    'CREATE TABLE orders(id INTEGER PRIMARY KEY, customer INTEGER REFERENCES customers, placed TEXT, status TEXT, total REAL)',
    'CREATE TABLE refunds(id INTEGER PRIMARY KEY, "order" INTEGER REFERENCES orders, reason TEXT)',
    'CREATE INDEX orders_by_customer ON orders(customer)',
    "CREATE VIEW open_orders AS SELECT * FROM orders WHERE status = 'open'",
    `${numbers(5000)} INSERT INTO customers SELECT i, 'Customer ' || i FROM n`,
    `${numbers(2460)} INSERT INTO refunds SELECT i, i * 400, 'arrived broken' FROM n`,
    `${numbers(1_000_000)} INSERT INTO orders SELECT i, i * 7919 % 5000 + 1, datetime(1735689600 + i * 60, 'unixepoch'),
      CASE i % 7 WHEN 0 THEN 'open' WHEN 1 THEN 'paid' ELSE 'shipped' END, i * 7907 % 49999 / 100.0 FROM n`,
  );
  await page.goto(`${url}/console/#/browse/orders?desc=placed`);
  await page.getByText('1–100 of 1,000,000 rows').waitFor();
  await page.getByText('MB, indexes').waitFor();
  await picture('browse');
  await page.goto('about:blank');
  await stop();
}
