// Polls for a condition.

import { setTimeout as sleep } from "node:timers/promises";

/** Repeats `check` until it no longer throws, and returns its result. Gives up with its last error. */
export async function eventually<Result>(check: () => Promise<Result>, timeoutMs = 45_000): Promise<Result> {
  const deadline = Date.now() + timeoutMs;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(100);
  }
}
