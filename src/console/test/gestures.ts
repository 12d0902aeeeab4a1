/** Zooms the timeline from a year to a second with the mouse, the keyboard and fingers. `timeline.ts` calls this. */
import assert from 'node:assert/strict';
import type { Page } from 'playwright-core';
import { stepsOn } from './browser.ts';

/** `deletion` is the label of the largest deletion. */
export async function gestures(page: Page, url: string, deletion: string): Promise<void> {
  const step = stepsOn(page);
  const slider = page.getByRole('slider', { name: 'Recovery point' });
  const period = page.getByRole('region', { name: 'Timeline' }).locator('header p');
  const flag = page.getByRole('button', { name: deletion });
  /** Matches a period of one second: both ends have the same milliseconds. */
  const ONE_SECOND = /:\d\d\.(\d{3}) to .*:\d\d\.\1$/;
  const showYear = async (): Promise<void> => {
    await page.getByRole('button', { name: 'Year' }).click();
    await period.filter({ hasText: /, \d{4}, / }).waitFor();
  };
  const changes = async (action: () => Promise<unknown>): Promise<void> => {
    const before = await period.innerText();
    await action();
    await period.filter({ hasNotText: before }).waitFor();
  };
  await page.goto(`${url}/console/#/backup`);

  await step('the keyboard finds the deletion, and zooms from a year to the second around it', async () => {
    await showYear();
    for (let presses = 0; !(await slider.getAttribute('aria-valuetext'))!.includes(deletion); presses++) {
      assert.ok(presses < 10, 'Page Up never reaches the deletion');
      const before = await slider.getAttribute('aria-valuetext');
      await slider.press('PageUp');
      await page.waitForFunction((before) => document.querySelector('[role=slider]')!.ariaValueText !== before, before);
    }
    for (let presses = 0; presses < 26; presses++) await slider.press('+');
    await period.filter({ hasText: ONE_SECOND }).waitFor();
    await flag.waitFor();
    await slider.press('ArrowLeft');
    await page.getByRole('heading', { name: /^The database on/ }).waitFor();
    await slider.press('Escape');
    await page.getByText('Choose a recovery point').waitFor();
  });

  await step('the wheel zooms from a year to a second, a drag moves, and a click chooses', async () => {
    await showYear();
    const { x, y, width } = (await slider.boundingBox())!;
    await page.mouse.move(x + width * 0.975, y + 100);
    for (let turns = 0; !ONE_SECOND.test(await period.innerText()); turns++) {
      assert.ok(turns < 20, 'the wheel never reaches a second');
      await changes(() => page.mouse.wheel(0, -600));
    }
    await changes(async () => {
      await page.mouse.down();
      await page.mouse.move(x + 100, y + 100, { steps: 3 });
      await page.mouse.up();
    });
    assert.equal(await slider.getAttribute('aria-valuetext'), 'None is chosen');
    await page.mouse.click(x + 300, y + 100);
    await page.getByRole('link', { name: 'Browse as it was' }).waitFor();
    await page.getByRole('button', { name: 'Close this recovery point' }).click();
  });

  await step('on a phone, two fingers zoom from a year to a second, one moves, and a tap chooses', async () => {
    await page.setViewportSize({ width: 390, height: 1000 });
    await showYear();
    const { x, y, width } = (await slider.boundingBox())!;
    const session = await page.context().newCDPSession(page);
    /** Moves fingers through these horizontal positions. */
    const touch = async (...positions: number[][]): Promise<void> => {
      for (const [at, fingers] of positions.entries()) {
        const touchPoints = fingers.map((offset, id) => ({ id, x: x + offset, y: y + 100 }));
        await session.send('Input.dispatchTouchEvent', { type: at ? 'touchMove' : 'touchStart', touchPoints });
      }
      await session.send('Input.dispatchTouchEvent', { type: 'touchEnd', touchPoints: [] });
    };
    const right = width * 0.975;
    for (let pinches = 0; !ONE_SECOND.test(await period.innerText()); pinches++) {
      assert.ok(pinches < 12, 'pinching never reaches a second');
      await changes(() => touch([right - 25, right], [right - 120, right], [10, right]));
    }
    await changes(() => touch([200], [150], [50]));
    await page.getByRole('button', { name: 'All', exact: true }).click();
    await flag.tap();
    await page.getByRole('link', { name: 'Undo this write' }).waitFor();
  });
  await page.close();
}
