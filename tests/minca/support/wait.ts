// Polls for a condition.

import { setTimeout as sleep } from "node:timers/promises";

const TIMEOUT_MS = 45_000;

/** Repeats `check` until it no longer throws, and returns its result. Gives up with its last error. */
export async function eventually<Result>(check: () => Promise<Result>): Promise<Result> {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(100);
  }
}
