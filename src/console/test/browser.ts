import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { type Browser, chromium, type Page } from 'playwright-core';

/** What `console.ts` shares with the parts of the visit that are in other files. */
export interface Visit {
  page: Page;
  step: (name: string, visit: () => Promise<void>) => Promise<void>;
  picture: (name: string) => Promise<void>;
  hasPictures: boolean;
}

/** Returns a function that does a part of a visit. Each part goes on where the one before it has ended. */
export function stepsOn(page: Page): Visit['step'] {
  return async (name, visit) => {
    try {
      await visit();
    } catch (error) {
      console.error(`FAILED: ${name}\n\nThe page:\n${await page.locator('body').innerText()}\n`);
      throw error;
    }
    console.log(`ok: ${name}`);
  };
}

/** Starts the `chromium` that is on the PATH. It finds no host but this machine. */
export function launch(): Promise<Browser> {
  const folders = process.env.PATH?.split(delimiter) ?? [];
  const executablePath = folders.map((folder) => join(folder, 'chromium')).find(existsSync);
  if (!executablePath) throw new Error('chromium is not on the PATH');
  const args = ['--disable-gpu', '--no-proxy-server', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1'];
  return chromium.launch({ executablePath, args });
}
