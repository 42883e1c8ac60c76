// A free `minca host`, for scenarios with a second host.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import process from "node:process";
import { Host } from "./host.ts";
import { MINCA } from "./installation.ts";
import { Machine } from "./programs.ts";
import { eventually } from "./wait.ts";

async function freePort(): Promise<number> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await server[Symbol.asyncDispose]();
  return port;
}

export class OtherHost {
  readonly #folder = new Machine().home;
  #port = 0;
  #process: ChildProcess | undefined;

  /** Starts the host, or starts it again with the same data and address. */
  async start(): Promise<Host> {
    this.#port ||= await freePort();
    const words = ["host", "--free", "--host=127.0.0.1", `--port=${this.#port}`, "--data", this.#folder];
    const env = { PATH: process.env.PATH, HOME: this.#folder };
    const child = spawn(MINCA, words, { env, stdio: ["ignore", "ignore", "inherit"] });
    this.#process = child;
    process.prependListener("exit", () => child.kill("SIGKILL"));
    return eventually(() => Host.at(`http://127.0.0.1:${this.#port}`));
  }

  async stop(): Promise<void> {
    if (this.#process?.kill()) await once(this.#process, "exit");
  }
}
