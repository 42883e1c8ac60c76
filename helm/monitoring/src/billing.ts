// Payments, the free tier and mail.

import { by, dashboard, graph, max, metric, stat, total } from "./panels.js";

// These events are rare, so a count per hour is easier to read than a rate per second.
const hourly = (name: string, matchers?: string) => `increase(${metric(name, matchers)}[1h])`;
const dollars = (kind: string) => `${total("ledger_cents_total", `kind="${kind}"`)} / 100`;

export default dashboard("holdfast-billing", "Holdfast / Billing", {
  Summary: [
    [
      stat("Payments", "currencyUSD", "Received in the selected period, before fees. An estimate from counters: use Stripe's reports and the wallet's history for accounting.",
        dollars("payment")),
      stat("Refunds and disputes", "currencyUSD", "Withdrawn in the selected period, including amounts that were later reinstated.",
        dollars("reversal")),
      stat("Manual credits", "currencyUSD", "Added by operators in the selected period.",
        dollars("credit")),
      stat("Invalid webhooks", "short", "Events in the selected period that Stripe signed but the host could not apply.",
        total("webhooks_total", 'outcome="invalid"'), { badFrom: 1 }).decimals(0),
    ],
  ],
  Payments: [
    [
      graph("Checkouts per hour", "short", "Requests to Stripe for a payment page. Rejected usually means a wrong API key.",
        by("outcome", hourly("checkouts_total"))),
      graph("Webhooks per hour", "short", "Stripe retries failed ones. Unverified ones have a bad signature; anyone can send those.",
        by("outcome", hourly("webhooks_total"))),
      graph("Amounts per hour", "currencyUSD", "Ledger entries that moved money. A debit is a negative manual credit.",
        by("kind", `${hourly("ledger_cents_total")} / 100`)),
    ],
    [
      graph("Reconciliations per hour", "short", "Comparisons of the ledgers with Stripe's records. Nothing is deleted while they fail.",
        by("outcome", hourly("reconciliations_total"))),
      graph("Differences from Stripe per hour", "short", "Missed entries had no webhook and were added. Invalid records need an operator.",
        by("kind", hourly("reconciliation_differences_total"))),
    ],
    [
      graph("Subscriptions", "short", "With a free tier, accounts are always active, so only spaces reach grace or lapse.",
        by("state", metric("subscriptions"), "max")),
      graph("Overdue usage reviews", "short", "Subscriptions that wait to be measured. Rises briefly after a change of price or a restore.",
        { overdue: max(metric("reviews_overdue")) }),
      graph("Ledger entries awaiting backup", "short", "A payment is acknowledged to Stripe only after its backup.",
        { entries: max(metric("ledger_entries_awaiting_backup")) }),
    ],
  ],
  "Wallet payments": [
    [
      graph("Unmatched transfers", "short", "Transfers of at least $1 that match no invoice. Assign or dismiss them in the console.",
        { transfers: max(metric("wallet_unmatched_transfers")) }),
      graph("Scan lag", "s", "The age of the block up to which the host has read the chain. It includes the time that a block takes to become safe.",
        { lag: max(metric("wallet_lag_seconds")) }),
    ],
  ],
  "Free tier": [
    [
      graph("Accounts", "short", "By plan. No data without a free tier.",
        by("plan", metric("accounts"), "max")),
      graph("Quota notices", "short", "Accounts with a notice for exceeding the free quota.",
        { accounts: max(metric("quota_notices")) }),
      graph("Spaces over the shared-space limit", "short", "Shared spaces that have a notice, or are stopped until they pay for themselves.",
        by("state", metric("shared_spaces_over_limit"), "max")),
    ],
  ],
  Mail: [
    [
      graph("Mails sent per hour", "short", "Accepted by the SMTP server, by kind.",
        by("kind", hourly("mails_total", 'outcome="sent"'))),
      graph("Mails not sent per hour", "short", "Rejected means that the mailbox does not exist. A failed reminder is retried.",
        by("outcome", hourly("mails_total", 'outcome!="sent"'))),
    ],
  ],
});
