/** Checks how the first page shows the health of a node that has no flags. `console.ts` calls this. */
import assert from 'node:assert/strict';
import type { Visit } from './browser.ts';
import { start } from './cluster.ts';

export async function health(program: string, { page, step }: Visit): Promise<void> {
  const { url, stop } = await start(program, {});
  const attention = page.getByRole('region', { name: 'What needs attention' });

  await step('a node without backups gives advice, whose link reaches its section', async () => {
    const { problems } = await (await fetch(`${url}/status?key=health`)).json();
    const advice = problems.find(({ kind }: { kind: string }) => kind === 'no_backups');
    await page.goto(`${url}/console/`);
    await attention.getByText('Nothing has failed.').waitFor();
    await attention.getByRole('listitem').filter({ hasText: advice.text }).getByRole('link').click();
    await page.locator(`h3#help-${advice.help}:focus`).waitFor();
    const links = await page.locator('.help a').evaluateAll((links) => links.map((link) => link.getAttribute('href')!));
    for (const href of links.filter((href) => !href.startsWith('http'))) {
      assert.equal(await page.locator(`[id="${href.replace('#/help/', 'help-')}"]`).count(), 1, href);
    }
  });

  /** Opens the first page with this answer in place of the node's. */
  const openWith = async (json: object) => {
    await page.goto('about:blank');
    await page.route(/key=health/, (route) => route.fulfill({ json }));
    await page.goto(`${url}/console/`);
  };

  await step('a node whose health is unknown, or that is not ready, does not look healthy', async () => {
    await openWith({});
    await attention.getByText(/^The health of .* is unknown/).waitFor();
    assert.equal(await page.getByText('Nothing has failed').count(), 0);

    const problem = (severity: string) => ({ kind: severity, severity, text: 'something is wrong' });
    await openWith({ ready: false, problems: ['advice', 'warning', 'error'].map(problem) });
    await page.getByRole('cell', { name: 'Not ready' }).waitFor();
    const severities = (await attention.locator('small').allTextContents()).map((text) => /reports this as (.*)\.$/.exec(text)?.[1]);
    assert.deepEqual(severities, ['an error', 'a warning', 'advice']);
    assert.equal(await page.getByText('Nothing has failed').count(), 0);
  });
  await page.goto('about:blank');
  await page.unroute(/key=health/);
  await stop();
}
