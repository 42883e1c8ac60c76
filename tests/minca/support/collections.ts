// Collections whose keys are derived, and not generated.

import type { Definition } from "@minca/core";

/** One record for each account and poll, at a key that the account owns. */
export const VOTES: Definition = {
  name: "app.vote",
  schema: { type: "object" },
  rules: { onePer: ["@author", "poll"] },
};

/** One record for each seat, at a key that all members share. */
export const SEATS: Definition = { name: "app.seat", schema: { type: "object" }, rules: { onePer: ["seat"] } };

/** One line for each account. */
export const LEDGER: Definition = {
  name: "app.ledger",
  schema: { type: "object" },
  contract: {
    check: [{ that: "body.balance == (prev == null ? 0.0 : prev.body.balance + 1.0)", else: "Count up from 0" }],
    line: { once: ["claims"] },
  },
};
