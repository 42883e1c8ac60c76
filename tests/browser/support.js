// Answers each kind of support request in the console of a cluster. The end-to-end test
// `support_requests_are_answered_in_chromium` prepares the users, runs this script and checks the results.
import assert from 'node:assert/strict';
import { browser, check, click, logIn, page, problems } from './chromium.js';

const [adminOrigin, otherOrigin, bootstrapToken, account, abusiveSpace, stalledSpace, archive] = process.argv.slice(2);

async function search(text) {
  await click('link', 'Overview');
  await page.getByRole('searchbox').fill(text);
  await click('button', 'Search');
}

try {
  await page.goto(adminOrigin);
  await logIn(bootstrapToken);
  await click('link', 'Operators');
  await page.getByLabel('Name').fill('sam');
  await click('button', 'Issue token');
  await check('operators', 'New token');
  const token = await page.locator('#token').textContent();
  await click('button', 'Log out');
  await logIn(token);
  await check('support-overview', 'Waiting for approval');
  assert.equal(await page.getByRole('link', { name: 'Operators' }).count(), 0);

  // "Please let me in." The session also works on another process.
  await page.goto(`${otherOrigin}/console/accounts`);
  await check('approvals', 'Dismiss');
  await page.getByLabel('Note (optional)').first().fill('Nina from accounting');
  await click('button', 'Admit');
  await page.getByText('No account is waiting').waitFor();
  await check('admitted', 'Nina from accounting');

  // "My data isn't syncing."
  await click('link', 'Spaces');
  await check('spaces', 'Waiting versions');
  await click('link', stalledSpace);
  await check('space-stalled', 'connect a device that has it');

  // "Who uses the most?"
  await click('link', 'Usage');
  await check('usage', 'did:key');
  await click('link', 'Egress');
  await page.waitForURL(/by=egress/);

  // "Take this down."
  await search(abusiveSpace);
  await check('search-space', 'This is a space');
  await click('link', 'Open its page');
  await check('space', 'Devices can connect');
  const [copy] = await Promise.all([page.waitForEvent('download'), click('button', 'Export a copy')]);
  assert.equal(await copy.failure(), null);
  await page.getByLabel('Reason').fill('ticket 1042');
  await page.getByLabel('Also erase its data').check();
  await click('button', 'Take down');
  await check('takedown-confirmation', `This deletes the space ${abusiveSpace}`);
  await click('button', 'Erase for good');
  await check('space-taken-down', 'ticket 1042');

  // "Send me my data, and delete my account."
  await search(account);
  await page.locator('tbody a').click();
  await check('support-subscription', 'Export and erasure');
  const [download] = await Promise.all([page.waitForEvent('download'), click('button', 'Export data')]);
  await download.saveAs(archive);
  await click('link', 'Erase subscription');
  await check('erasure-preview', 'upload their data again');
  await click('button', 'Erase for good');
  await check('erased', 'The subscription no longer exists');
  await page.goBack({ waitUntil: 'commit' });
  await check('erased-search', 'was erased on');

  await click('link', 'Audit log');
  await check('support-audit', 'takedown erase');
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
