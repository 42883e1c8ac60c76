// Pays for a lapsed subscription on a phone, and follows it in the console. The `control-plane` crate's
// test in `life_cycles/browser.rs` starts the host and Stripe's stand-in, and checks the ledger.
import assert from 'node:assert/strict';
import { browser, check, click, expectStatus, logIn, page, problems } from './chromium.js';

const [origin, link, token, space, lapsed, renewing] = process.argv.slice(2);
const phone = { width: 360, height: 640 };
const amount = page.getByLabel('US dollars');

async function submit(text) {
  await page.setViewportSize(phone);
  await amount.clear();
  await amount.pressSequentially(text);
  await page.getByRole('button', { name: 'Continue' }).click();
}

async function assertOnFirstScreen(locator) {
  await page.setViewportSize(phone);
  await page.evaluate(() => window.scrollTo(0, 0));
  const { y, height } = await locator.boundingBox();
  assert(y + height <= phone.height, `it ends at ${y + height} px`);
}

async function openCheckout() {
  await click('link', 'Continue to the payment');
  await page.getByText('Total: 1250 cents').waitFor();
}

try {
  await page.goto(`${origin}/console`);
  await logIn(token);
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  while (await page.getByText('being counted').isVisible()) await page.reload();
  await check('deletion-count', 'With a deletion date');
  await click('link', 'With a deletion date');
  await check('deletion-list', '$11.00 to resume');
  assert.deepEqual(await page.locator('tbody a').allTextContents(), [lapsed]);

  await page.goto(`${origin}/host/pay?space=${space}`);
  await check('pay-space', "another member's");
  await assertOnFirstScreen(page.getByRole('button', { name: 'Continue' }));
  await page.goto(origin + link);
  await check('pay', 'because it is not paid for');
  await assertOnFirstScreen(page.getByRole('button', { name: 'Continue' }));

  expectStatus(400);
  await submit('1,000');
  await check('pay-ambiguous', 'thousands or decimals');
  assert.equal(await amount.inputValue(), '1,000');
  await submit('12,50');
  await check('pay-amount', '$12.50 once');
  await assertOnFirstScreen(page.getByRole('link', { name: 'Continue to the payment' }));

  await openCheckout();
  await page.goBack({ waitUntil: 'commit' });
  await page.getByText('$12.50 once').waitFor();
  assert.equal(await amount.count(), 0);
  await click('link', 'Change the amount');
  assert.equal(await amount.inputValue(), '12.50');
  await submit('12.50');
  await page.getByText('$12.50 once').waitFor();
  await page.reload();
  await openCheckout();
  await click('link', 'Cancel');
  await check('pay-cancelled', 'nothing was paid');
  await page.getByText('Balance', { exact: true }).waitFor();
  assert.equal(await amount.inputValue(), '12.50');

  await submit('$12.5');
  await openCheckout();
  await click('button', 'Pay now');
  await check('paid', 'Your payment of $12.50');
  await page.reload();
  await click('link', 'Back to the payment page');
  await page.getByText('What your payment buys').waitFor();
  assert.equal(await page.getByText('A payment of at least').count(), 0);
  await page.goto(`${origin}/host/pay?space=${space}`);
  await check('pay-nothing', 'the link in a reminder email');

  await page.goto(`${origin}/console/subscriptions/${renewing}`);
  await check('monthly-payments', 'Monthly payments');
  await click('button', 'Cancel payment');
  await check('cancel-confirmation', 'Cancel this monthly payment?');
  await click('button', 'Cancel payment');
  await page.getByText('now has 0 monthly payments').waitFor();
  const [download] = await Promise.all([
    page.waitForEvent('download'),
    click('link', 'Subscriptions').then(() => click('button', 'Export reminder addresses')),
  ]);
  assert.equal(await download.failure(), null);
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
