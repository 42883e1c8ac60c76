// Uses the public pages and the console in headless Chromium. The `control-plane` crate's test
// `the_pages_work_in_chromium` starts the host and runs this script, after `npm ci` in this folder.
// Set SCREENSHOTS to a folder to save a picture of every page.
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import path from 'node:path';
import { chromium } from 'playwright-core';

const [publicOrigin, adminOrigin, token, account] = process.argv.slice(2);
const screenshots = process.env.SCREENSHOTS;
const layouts = [
  { name: 'phone', width: 360, colorScheme: 'dark' },
  { name: 'desktop', width: 1200, colorScheme: 'light' },
];

const candidates = process.env.PATH.split(path.delimiter).map((folder) => path.join(folder, 'chromium'));
const executablePath = candidates.find(existsSync);
assert(executablePath, 'chromium is not on PATH');
const browser = await chromium.launch({
  executablePath,
  args: ['--disable-gpu', '--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
});
const page = await browser.newPage();
const problems = [];
let expectedStatus;

// Chromium reports CSP violations and failed requests to the console.
page.on('console', (message) => {
  const isExpected = message.text().includes(`status of ${expectedStatus}`);
  if (['error', 'warning'].includes(message.type()) && !isExpected) problems.push(message.text());
});
page.on('request', (request) => {
  const isOwn = [publicOrigin, adminOrigin].includes(new URL(request.url()).origin);
  if (!isOwn) problems.push(`third-party request to ${request.url()}`);
});

/** Waits for `text`, then checks the page in each layout. */
async function check(name, text) {
  await page.getByText(text).first().waitFor();
  await page.waitForLoadState();
  for (const { name: layout, width, colorScheme } of layouts) {
    await page.setViewportSize({ width, height: 800 });
    await page.emulateMedia({ colorScheme });
    const found = await page.evaluate(() => {
      const overflows = (element) => element.scrollWidth > element.clientWidth;
      const fields = [...document.querySelectorAll('input:not([type=hidden]), select')];
      return Object.entries({
        'horizontal overflow': [...document.querySelectorAll('html, .card')].some(overflows),
        'no stylesheet': getComputedStyle(document.body).margin !== '0px',
        'a field without a label': fields.some((field) => field.labels.length === 0),
      }).filter(([, isFound]) => isFound);
    });
    problems.push(...found.map(([problem]) => `${name} (${layout}): ${problem}`));
    if (screenshots) await page.screenshot({ path: path.join(screenshots, `${name}-${layout}.png`), fullPage: true });
  }
  expectedStatus = undefined;
}

const click = (role, name) => page.getByRole(role, { name }).first().click();

try {
  await page.goto(publicOrigin);
  await check('home', 'Add this host to your app');
  await page.goto(`${publicOrigin}/host/paid`);
  await check('paid', 'Return to your app');
  await page.goto(`${publicOrigin}/host/paid?cancelled=1`);
  await check('cancelled', 'Checkout cancelled');

  await page.goto(adminOrigin);
  expectedStatus = 403;
  await page.getByLabel('Admin token').fill('wrong');
  await click('button', 'Log in');
  await check('login', 'Login failed');
  await page.getByLabel('Admin token').fill(token);
  await click('button', 'Log in');
  await check('overview', 'Workers');
  assert.equal(await page.evaluate(() => document.cookie), '');

  await click('link', 'Subscriptions');
  await check('subscriptions', 'Next page');
  const [download] = await Promise.all([page.waitForEvent('download'), click('link', 'Export CSV')]);
  assert.equal(await download.failure(), null);
  await click('link', 'Next page');
  await check('subscriptions-next', 'space:');
  await page.getByRole('searchbox').fill(account);
  await click('button', 'Search');
  await page.waitForURL(/q=did/);
  await page.locator('tbody a').click();
  await check('subscription', 'Ledger');

  await page.getByLabel('Dollars').fill('-2.50');
  await page.getByLabel('Note').fill('x'.repeat(200));
  await click('button', 'Add credit');
  await page.getByRole('cell', { name: '−$2.50' }).waitFor();
  await click('button', 'Suspend subscription');
  await check('suspended', 'The suspension is in effect');
  await click('button', 'Lift suspension');
  await page.getByText('The suspension is lifted').waitFor();
  await click('link', 'Audit log');
  await check('audit', 'xxx');
  expectedStatus = 404;
  await page.goto(`${adminOrigin}/console/subscriptions/${account}`);
  await check('error', 'subscription not found');

  await click('button', 'Log out');
  await page.getByLabel('Admin token').waitFor();
  await page.goto(`${adminOrigin}/console/audit`);
  await page.getByLabel('Admin token').fill(token);
  await click('button', 'Log in');
  await page.waitForURL(`${adminOrigin}/console/audit`);
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
