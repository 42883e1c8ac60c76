// The host under test, and what a scenario can ask the driver to do to it.

import { mkdtempDisposableSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";

const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function request(action: string): Promise<void> {
  console.log(`request: ${action}`);
  if ((await answers.next()).done) throw new Error(`nobody answered the request: ${action}`);
}

export class Host {
  /** The address that a user enters in an app. */
  readonly url: string;
  readonly did: string;

  private constructor(url: string, did: string) {
    this.url = url;
    this.did = did;
  }

  static async at(url: string): Promise<Host> {
    const response = await fetch(`${url}/.well-known/minca-host`);
    const { did } = (await response.json()) as { did: string };
    return new Host(url, did);
  }

  /** Pays on a checkout page. */
  pay(checkout: string): Promise<void> {
    return request(`pay ${checkout}`);
  }

  /** Runs `holdfast admin`, and returns its output. */
  async admin(...words: string[]): Promise<string> {
    using folder = mkdtempDisposableSync(join(tmpdir(), "holdfast-admin-"));
    const output = join(folder.path, "output");
    await request(`admin ${JSON.stringify([output, ...words])}`);
    return readFileSync(output, "utf8");
  }

  /** Pays into a subscription's balance, without a checkout page from the host. */
  fund(subscription: string): Promise<void> {
    return request(`fund ${subscription}`);
  }

  /** Makes the `holdfast member` in `home` write at the key that sync version 8 has for the owned `key`. */
  writeEarlierTwin(home: string, collection: string, key: string, body: object): Promise<void> {
    return request(`write-earlier-twin ${JSON.stringify({ home, collection, key, body })}`);
  }

  /** Replaces `minca host` with Holdfast, at the same address. */
  migrate(): Promise<void> {
    return request("migrate");
  }

  /** Sends SIGKILL to every process of the host. */
  kill(): Promise<void> {
    return request("kill");
  }

  /** Starts the killed host again, at the same address. */
  start(): Promise<void> {
    return request("start");
  }
}
