// Runs one scenario against a host.
//
//   MINCA_DIR=FOLDER node tests/minca/run.ts tests/minca/scenarios/NAME.ts http://127.0.0.1:PORT
//
// A line of output that starts with `request: ` asks for an action, and waits for a line of input.

import process from "node:process";
import { pathToFileURL } from "node:url";
// This makes `@minca/*` importable, so all else is imported later.
import "./support/installation.ts";

const [file, url] = process.argv.slice(2);
if (!file || !url) throw new Error("usage: run.ts SCENARIO HOST_URL");

const { Host } = await import("./support/host.ts");
const { recentTraffic } = await import("./support/wire.ts");
const scenario = await import(pathToFileURL(file).href);

// Nodes and child processes would keep the process alive.
try {
  await scenario.default(await Host.at(url));
  process.exit(0);
} catch (error) {
  console.error(`The last messages:\n${recentTraffic()}\n`, error);
  process.exit(1);
}
