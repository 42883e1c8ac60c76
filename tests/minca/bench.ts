// Compares a new device's download of a group from Holdfast and from upstream's host.
//
//   MINCA_DIR=FOLDER tests/minca/isolate node tests/minca/bench.ts target/release/holdfast [ROUNDS]
//
// It fails unless Holdfast sends at most 1.3 copies of each record, in at most half the time.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
// This makes `@minca/*` importable, so all else is imported later.
import { MINCA } from "./support/installation.ts";

const { copies, downloads, foundGroup } = await import("./support/group.ts");
const { Host } = await import("./support/host.ts");
const { eventually } = await import("./support/wait.ts");
const { traffic } = await import("./support/wire.ts");

const RECORDS = 2_000;
const MAX_COPIES = 1.3;
const MAX_TIME_RATIO = 0.5;

const [holdfast, rounds = "3"] = process.argv.slice(2);
assert.ok(holdfast && Number(rounds) > 0, "usage: bench.ts HOLDFAST_BINARY [ROUNDS]");

let roundTripMs = 0;

function forward(from: Socket, to: Socket): void {
  const later = (action: () => void): unknown => (roundTripMs ? setTimeout(action, roundTripMs / 2) : action());
  from.on("data", (bytes) => later(() => to.write(bytes)));
  from.on("close", () => later(() => to.end()));
  // A device that closes may reset its connection.
  from.on("error", () => {});
}

/** Starts a host behind a proxy that adds the latency, and founds a group there. */
async function start(program: string, words: string[], port: number): ReturnType<typeof foundGroup> {
  const home = mkdtempSync(join(tmpdir(), "holdfast-minca-"));
  const env = { PATH: process.env.PATH, HOME: home };
  const child = spawn(program, [...words, "--data", join(home, "data")], { env, stdio: "ignore" });
  process.on("exit", () => {
    child.kill("SIGKILL");
    rmSync(home, { recursive: true, maxRetries: 3 });
  });

  const proxy = createServer({ noDelay: true }, (device) => {
    const host = connect({ host: "127.0.0.1", port, noDelay: true });
    forward(device, host);
    forward(host, device);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  return foundGroup(await eventually(() => Host.at(url)), RECORDS);
}

const groups = {
  ours: await start(holdfast, ["serve"], 4440),
  theirs: await start(MINCA, ["host", "--free", "--host=127.0.0.1", "--port=4450"], 4450),
};

const runs: { link: string; name: string; seconds: number; copies: number }[] = [];
for (roundTripMs of [0, 100]) {
  for (let round = 0; round < Number(rounds); round++) {
    for (const [name, group] of Object.entries(groups)) {
      for await (const { device, initiator, seconds } of downloads(group)) {
        await device.untilLevel(group.space);
        runs.push({ link: `${roundTripMs} ms, ${initiator} initiates`, name, seconds, copies: copies(group, device) });
        // The record of one download can take hundreds of megabytes.
        traffic.length = 0;
      }
    }
  }
}

function median(values: number[]): number {
  return values.toSorted((first, second) => first - second)[Math.floor(values.length / 2)];
}

let isMet = true;
console.log("| Round trip | Copies, ours (most) | upstream's | Seconds, ours | upstream's | Ratio |");
for (const [link, all] of [...Map.groupBy(runs, (run) => run.link)].sort()) {
  const [ours, theirs] = ["ours", "theirs"].map((name) => all.filter((run) => run.name === name));
  const ourCopies = Math.max(...ours.map((run) => run.copies));
  const theirCopies = median(theirs.map((run) => run.copies));
  const [ourSeconds, theirSeconds] = [ours, theirs].map((side) => median(side.map((run) => run.seconds)));
  const ratio = ourSeconds / theirSeconds;
  const figures = [ourCopies, theirCopies, ourSeconds, theirSeconds, ratio].map((figure) => figure.toFixed(2));
  console.log(`| ${link} | ${figures.join(" | ")} |`);
  isMet &&= ourCopies <= MAX_COPIES && ratio <= MAX_TIME_RATIO;
}
process.exit(isMet ? 0 : 1);
