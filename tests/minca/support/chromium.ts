// Starts Chromium for the web app and the account home, which MINCA_APP_URL and MINCA_HOME_URL name.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import process from "node:process";
import { type BrowserContext, chromium } from "playwright-core";
// This throws if there is a real network.
import "./installation.ts";

const TIMEOUT_MS = 90_000;
const LOOPBACK = ["localhost", "127.0.0.1"];

async function site(variable: string): Promise<string> {
  const url = URL.parse(process.env[variable] ?? "");
  if (!url || !LOOPBACK.includes(url.hostname)) {
    throw new Error(`set ${variable} to an address on this machine, such as http://localhost:5173`);
  }

  const response = await fetch(url, { redirect: "manual" }).catch(() => undefined);
  if (!response?.ok) {
    throw new Error(`no page at ${variable}: start its server and the tests inside one tests/minca/isolate`);
  }
  return url.origin;
}

export const APP = await site("MINCA_APP_URL");
export const HOME = await site("MINCA_HOME_URL");

const candidates = (process.env.PATH ?? "").split(delimiter).map((folder) => join(folder, "chromium"));
const executablePath = candidates.find(existsSync);
if (!executablePath) throw new Error("chromium is not on PATH");

const browser = await chromium.launch({
  executablePath,
  args: [
    "--disable-gpu",
    "--no-proxy-server",
    `--host-resolver-rules=MAP * ~NOTFOUND, ${LOOPBACK.map((name) => `EXCLUDE ${name}`).join(", ")}`,
    "--allow-loopback-in-peer-connection",
  ],
});

/** Opens an empty browser profile. Only with `webrtc` can its pages reach others without a host. */
export async function newProfile({ webrtc }: { webrtc: boolean }): Promise<BrowserContext> {
  // Chromium offers its loopback address to peers only where a page may use the microphone.
  const permissions = ["clipboard-read", "clipboard-write", ...(webrtc ? ["microphone"] : [])];
  const profile = await browser.newContext({ permissions, locale: "en-US", reducedMotion: "reduce" });
  profile.setDefaultTimeout(TIMEOUT_MS);
  return profile;
}

/** Runs `steps`. If they fail, prints what every open page shows. */
export async function showingPagesOnFailure(steps: () => Promise<void>): Promise<void> {
  try {
    await steps();
  } catch (error) {
    const pages = browser.contexts().flatMap((profile) => profile.pages());
    for (const frame of pages.flatMap((page) => page.frames())) {
      const shown = await frame.locator("body").ariaSnapshot({ timeout: 5_000 }).catch(String);
      console.error(`${frame.url()} shows:\n${shown}\n`);
    }
    throw error;
  } finally {
    await browser.close();
  }
}
