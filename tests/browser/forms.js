// Uses the console's forms on a phone, with Back, reload, double clicks and outdated pages. The
// `control-plane` crate's test in `web/browser.rs` starts the host, and checks the ledger and the audit log.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import net from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { browser, check, click, expectStatus, logIn, page, problems } from './chromium.js';

const [hostOrigin, token, subscription, account, hostDid] = process.argv.slice(2);
const phone = { width: 360, height: 640 };

// A link to the host that can delay its answers, so that a second click comes before the first answer.
let delay = 0;
const link = net.createServer((near) => {
  const far = net.connect(new URL(hostOrigin).port, '127.0.0.1');
  near.pipe(far);
  far.on('data', async (data) => {
    far.pause();
    await sleep(delay);
    near.write(data);
    far.resume();
  });
  near.on('error', () => far.destroy());
  far.on('error', () => near.destroy());
});
await once(link.listen(0, '127.0.0.1').unref(), 'listening');
const origin = `http://127.0.0.1:${link.address().port}`;

async function type(label, text) {
  await page.setViewportSize(phone);
  const field = page.getByLabel(label).first();
  await field.clear();
  await field.pressSequentially(text);
}

async function doubleClick(name) {
  const button = page.getByRole('button', { name });
  await button.scrollIntoViewIfNeeded();
  const { x, y } = await button.boundingBox();
  // Playwright's own clicks wait for the navigation that the first one starts.
  const input = await page.context().newCDPSession(page);
  delay = 1000;
  const sent = [];
  for (const clickCount of [1, 2]) {
    for (const type of ['mousePressed', 'mouseReleased']) {
      sent.push(input.send('Input.dispatchMouseEvent', { type, x: x + 9, y: y + 9, button: 'left', clickCount }));
    }
    await sleep(500);
  }
  delay = 0;
  await Promise.allSettled(sent);
}

const banner = (text) => page.locator('#banner', { hasText: text }).waitFor();

async function back() {
  await page.goBack({ waitUntil: 'commit' });
  await page.getByRole('heading', { name: 'Subscription', exact: true }).waitFor();
}

async function credit(amount, note) {
  await type('Dollars', amount);
  await type('Note', note);
  await click('button', 'Add credit');
}

async function search(text) {
  await click('link', 'Overview');
  await type('pasted message', text);
  await click('button', 'Search');
}

try {
  await page.setViewportSize(phone);
  await page.goto(`${origin}/console/subscriptions/${subscription}`);
  await logIn(token);
  await check('missing-file', 'Some files have not arrived');

  // Back, and the same credit again: the operator declines.
  await credit('25', 'goodwill');
  await banner('The balance is $25.00');
  await page.reload();
  await back();
  await credit('25', 'goodwill');
  await check('same-credit', 'Add the same credit again?');
  await page.reload();
  await click('link', 'Cancel');

  // Back, and the same amount for another reason: the operator confirms.
  await credit('10', 'first outage');
  await banner('The balance is $35.00');
  await back();
  await credit('10', 'second outage');
  await click('button', 'Add it again');
  await banner('The balance is $45.00');
  await check('ledger-notes', 'by bootstrap: second outage');
  await back();
  await banner('The balance is $45.00');

  await type('Dollars', '7');
  await doubleClick('Add credit');
  await banner('applied once. The balance is $52.00');

  await click('button', 'Suspend subscription');
  await banner('The suspension is in effect');
  await click('button', 'Lift suspension');
  await banner('is not suspended');
  await back();
  await banner('is not suspended');
  await page.getByRole('button', { name: 'Suspend subscription' }).waitFor();

  await click('link', 'Operators');
  await type('Name', 'sam');
  await doubleClick('Issue token');
  await banner('applied once');
  await page.reload();
  const samsToken = await page.locator('#token').textContent();

  // A colleague admits the account that this page still lists as waiting.
  await click('link', 'Approvals');
  await page.getByRole('button', { name: 'Dismiss' }).waitFor();
  const colleague = await browser.newPage({ viewport: phone });
  await colleague.goto(`${origin}/console/accounts`);
  await colleague.getByLabel('Token').fill(samsToken);
  await colleague.getByRole('button', { name: 'Log in' }).click();
  await colleague.getByRole('button', { name: 'Admit', exact: true }).click();
  await colleague.getByText('is admitted, by sam').waitFor();
  expectStatus(409);
  await click('button', 'Dismiss');
  await check('outdated', 'The page was out of date');
  await page.setViewportSize(phone);
  await page.getByText('Edit note').click();
  await page.getByLabel('Note', { exact: true }).pressSequentially('Nina from accounting');
  await click('button', 'Save note');
  await banner('by sam');

  await search('nina');
  await check('search-note', 'Note: Nina from accounting');
  await search(hostDid);
  await check('search-host', "the host's own DID");
  assert.equal(await page.getByText('First credit').count(), 0);
  for (const text of [`subscription:${subscription}`, `#${hostDid} failed. Support finds it as ${account}`]) {
    await search(text);
    await page.getByRole('link', { name: subscription }).waitFor();
  }
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
