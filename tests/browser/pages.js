// Uses the public pages and the console in headless Chromium. The `control-plane` crate's test
// `the_pages_work_in_chromium` starts the host and runs this script, after `npm ci` in this folder.
import assert from 'node:assert/strict';
import { browser, check, click, expectStatus, logIn, page, problems } from './chromium.js';

const [publicOrigin, adminOrigin, token, account, stranger] = process.argv.slice(2);

try {
  await page.goto(publicOrigin);
  await check('home', 'Add this host to your app');

  await page.goto(adminOrigin);
  expectStatus(403);
  await logIn('wrong');
  await check('login', 'Login failed');
  await logIn(token);
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  while (await page.getByText('being counted').isVisible()) await page.reload();
  await check('overview', 'Paying accounts');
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
  await check('search', '1 space is stalled');
  await page.locator('tbody a').click();
  await check('subscription', 'example.com');
  const subscriptionUrl = page.url();
  await page.locator('#spaces tr', { hasText: 'stalled' }).getByRole('link').click();
  await check('space', 'Subscribers');
  await page.getByLabel('Reason').fill('ticket 1042, '.repeat(30));
  await page.getByLabel('Also erase its data').check();
  await click('button', 'Take down');
  await check('takedown-confirmation', 'This deletes the space');
  await page.goto(`${subscriptionUrl}/erasure`);
  await check('erasure', 'Removes the address');

  await click('link', 'Spaces');
  await check('spaces', 'Waiting versions');
  await page.locator('tbody a').last().click();
  await check('space-taken-down', 'Lift takedown');
  await click('link', 'Usage');
  await check('usage', 'Who uses the most');
  await click('link', 'Approvals');
  await page.getByText('Edit note').first().click();
  await check('approvals', 'Dismiss');
  await click('button', 'Remove');
  await check('removal-confirmation', 'Deletes its note');
  await click('link', 'Operators');
  await page.getByLabel('Name').fill('alexandria-featherstonehaugh-support-eu1');
  await click('button', 'Issue token');
  await check('operators', 'New token');
  await page.goto(`${subscriptionUrl}/ledger`);
  await check('ledger', 'Storage charge');

  await page.goto(subscriptionUrl);
  await page.getByLabel('Storage quota').fill('200 GB');
  await click('button', 'Set quota');
  await check('quota', 'The quota is 200 GB');

  await page.getByLabel('Dollars').fill('-2,50');
  await page.getByLabel('Note').fill('x'.repeat(200));
  await click('button', 'Add credit');
  await page.getByRole('cell', { name: '−$2.50' }).waitFor();
  await page.getByLabel('Reason').fill(`https://tickets.example.com/${'a1b2c3d4'.repeat(20)}`);
  await click('button', 'Suspend subscription');
  await check('suspended', 'The suspension is in effect');
  await click('button', 'Lift suspension');
  await page.getByText('The subscription is not suspended').waitFor();
  await click('link', 'Audit log');
  await check('audit', 'xxx');
  expectStatus(404);
  await page.goto(`${adminOrigin}/console/subscriptions/${stranger}`);
  await check('error', 'subscription not found');

  await click('button', 'Log out');
  await page.getByLabel('Token').waitFor();
  await page.goto(`${adminOrigin}/console/audit`);
  await logIn(token);
  await page.waitForURL(`${adminOrigin}/console/audit`);
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
