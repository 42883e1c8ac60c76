// Asks for a subscription's page, cancels a monthly payment there, and lets staff remove an address.
// The `control-plane` crate's test in `life_cycles/browser.rs` starts the host, and checks the results.
import assert from 'node:assert/strict';
import { browser, check, click, expectStatus, logIn, page, problems } from './chromium.js';

const [origin, link, token, address, subscription] = process.argv.slice(2);
const field = page.getByLabel('Email address');

try {
  await page.goto(origin);
  await check('home-links', 'Prices include any tax');
  await field.fill('name.example.org');
  expectStatus(400);
  await click('button', 'Email me a link');
  await check('links-error', 'this has no @');
  assert.equal(await field.inputValue(), 'name.example.org');
  await field.fill(`Max <${address}>`);
  await click('button', 'Email me a link');
  await check('links-sent', 'Check your email');

  expectStatus(404);
  await page.goto(origin + link.slice(0, -4));
  await check('link-expired', 'has expired or is incomplete');

  await page.goto(origin + link);
  await check('own-page', 'Payments and charges');
  await click('link', 'Make a payment');
  await page.getByText("You pay into your account's balance").waitFor();
  await page.goBack();
  await click('link', 'Cancel this payment');
  await check('own-cancel', 'Cancel this monthly payment?');
  await click('link', 'Keep it');
  await click('link', 'Cancel this payment');
  await click('button', 'Cancel the payment');
  await check('own-cancelled', 'The monthly payment is cancelled');
  await page.goBack();
  await page.getByText('There is no monthly payment').waitFor();

  await page.goto(`${origin}/console`);
  await logIn(token);
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  await page.goto(`${origin}/console/subscriptions/${subscription}`);
  await check('addresses', address);
  await page.locator('form', { hasText: address }).getByRole('button').click();
  await check('address-confirmation', 'Remove this address?');
  await click('button', 'Remove address');
  await page.getByText('now has 1 reminder address').waitFor();
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
