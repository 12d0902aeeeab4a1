import assert from 'node:assert/strict';
import axe from 'axe-core';
import type { Page } from 'playwright-core';

/**
 * Checks the page as it is now, at a phone's width and a desktop's, in light and dark colours: it must fit, and axe-core
 * must find nothing. If the variable `PICTURES` names a folder, a picture of each of these four is saved there.
 */
export async function look(page: Page, name: string): Promise<void> {
  const viewport = page.viewportSize()!;
  // The content security policy forbids a script tag.
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe.source);
  // Two changes of the colours end with those of the beginning.
  for (const widths of [[390, 1280], [1280, 390]]) {
    // A real click would scroll the page, and take the focus.
    await page.getByRole('button', { name: /^(Light|Dark) colours$/ }).dispatchEvent('click');
    for (const width of widths) {
      await page.setViewportSize({ width, height: 800 });
      await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))));
      const variant = `${name}-${width}-${await page.evaluate(() => document.documentElement.style.colorScheme)}`;
      if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${variant}.png`, fullPage: true });
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${variant} is too wide`);
      const { violations } = await page.evaluate(() => (window as unknown as { axe: typeof axe }).axe.run({ resultTypes: ['violations'] }));
      const findings = violations.flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`));
      assert.deepEqual(findings, [], variant);
    }
  }
  await page.setViewportSize(viewport);
}
