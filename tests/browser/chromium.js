// Starts headless Chromium, and checks pages at desktop and phone width.
// Set SCREENSHOTS to a folder to save a picture of every page.
import assert from 'node:assert/strict';
import { existsSync, mkdirSync } from 'node:fs';
import path from 'node:path';
import { chromium } from 'playwright-core';

const screenshots = process.env.SCREENSHOTS;
if (screenshots) mkdirSync(screenshots, { recursive: true });
const layouts = [
  { name: 'small-phone', width: 360, colorScheme: 'dark' },
  { name: 'phone', width: 390, colorScheme: 'light' },
  { name: 'desktop', width: 1200, colorScheme: 'light' },
];

const candidates = process.env.PATH.split(path.delimiter).map((folder) => path.join(folder, 'chromium'));
const executablePath = candidates.find(existsSync);
assert(executablePath, 'chromium is not on PATH');
export const browser = await chromium.launch({
  executablePath,
  // Playwright turns the back/forward cache off, and users have it on.
  ignoreDefaultArgs: process.env.BACK_FORWARD_CACHE === 'on' ? ['--disable-back-forward-cache'] : [],
  args: ['--disable-gpu', '--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
});
export const page = await browser.newPage();
export const problems = [];
let expectedStatus;

// Chromium reports CSP violations and failed requests to the console.
page.on('console', (message) => {
  const isExpected = message.text().includes(`status of ${expectedStatus}`);
  if (['error', 'warning'].includes(message.type()) && !isExpected) problems.push(message.text());
});
page.on('request', (request) => {
  const isOwn = new URL(request.url()).hostname === '127.0.0.1';
  if (!isOwn) problems.push(`third-party request to ${request.url()}`);
});

/** Waits for `text`, then checks the page in each layout. */
export async function check(name, text) {
  await page.getByText(text).first().waitFor();
  await page.waitForLoadState();
  for (const { name: layout, width, colorScheme } of layouts) {
    await page.setViewportSize({ width, height: 800 });
    await page.emulateMedia({ colorScheme });
    const found = await page.evaluate(() => {
      const overflows = (element) => element.scrollWidth > element.clientWidth;
      // A value is squeezed if its text wraps into three or more lines of fewer than six characters on average.
      const isSqueezed = (element) => {
        const texts = document.createTreeWalker(element, NodeFilter.SHOW_TEXT);
        while (texts.nextNode()) {
          const range = document.createRange();
          range.selectNodeContents(texts.currentNode);
          const lines = new Set([...range.getClientRects()].map((box) => Math.round(box.top))).size;
          if (lines >= 3 && texts.currentNode.data.trim().length / lines < 6) return true;
        }
        return false;
      };
      const values = [...document.querySelectorAll('dt, dd, th, td, li, p, label, h1, h2, .brand')];
      const fields = [...document.querySelectorAll('input:not([type=hidden]), select')];
      return Object.entries({
        'horizontal overflow': [...document.querySelectorAll('html, .card')].some(overflows),
        'a value that overflows its box': values.some(overflows),
        'a squeezed value': values.some(isSqueezed),
        'a squeezed field': fields.some((field) => field.type !== 'checkbox' && field.checkVisibility() && field.offsetWidth < 64),
        'no stylesheet': getComputedStyle(document.body).margin !== '0px',
        'a field without a label': fields.some((field) => field.labels.length === 0),
      }).filter(([, isFound]) => isFound);
    });
    problems.push(...found.map(([problem]) => `${name} (${layout}): ${problem}`));
    if (screenshots) await page.screenshot({ path: path.join(screenshots, `${name}-${layout}.png`), fullPage: true });
  }
  expectedStatus = undefined;
}

export const click = (role, name) => page.getByRole(role, { name }).first().click();

/** Allows the next page to have an error status. */
export function expectStatus(status) {
  expectedStatus = status;
}

export async function logIn(token) {
  await page.getByLabel('Token').fill(token);
  await click('button', 'Log in');
}
