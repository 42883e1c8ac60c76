// Runs command-line programs, each with a temporary home folder.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import type { Body } from "@minca/core";
import { NOTES } from "./device.ts";

const scratch = mkdtempSync(join(tmpdir(), "holdfast-minca-"));
process.on("exit", () => rmSync(scratch, { recursive: true, force: true }));

export const HOLDFAST = process.env.HOLDFAST ?? "holdfast";
export const HUB = process.env.HUB ?? "hub";

/** One user's machine. */
export class Machine {
  readonly home = mkdtempSync(join(scratch, "home-"));

  /** Runs a program in the home folder, and returns its output. Throws if it fails. */
  async run(program: string, words: string[], { input = "", variables = {} } = {}): Promise<string> {
    const env = { PATH: process.env.PATH, HOME: this.home, HOLDFAST_PASSPHRASE: "", ...variables };
    const running = promisify(execFile)(program, words, { cwd: this.home, env });
    running.child.stdin?.end(input || undefined);
    return (await running).stdout;
  }
}

/** A device that uses `holdfast member`. */
export class Member {
  readonly #machine = new Machine();
  readonly home = this.#machine.home;
  /** The data folder. */
  readonly folder: string;
  readonly #variables: Record<string, string>;

  /** With `shared`, the device opens a data folder that another client made. */
  constructor(shared?: { folder: string; code: string }) {
    this.folder = shared?.folder ?? join(this.#machine.home, "data");
    this.#variables = { HOLDFAST_MEMBER: this.folder, HOLDFAST_PASSPHRASE: shared?.code ?? "" };
  }

  run(...words: string[]): Promise<string> {
    return this.#machine.run(HOLDFAST, ["member", ...words], { variables: this.#variables });
  }

  /** Runs a command that prints one object. */
  async json(...words: string[]): Promise<Record<string, string>> {
    return JSON.parse(await this.run(...words, "--json"));
  }

  async recover(url: string, code: string): Promise<void> {
    await this.#machine.run(HOLDFAST, ["member", "recover", url], { input: code, variables: this.#variables });
  }

  /** Writes a record, and returns its key. */
  async write(body: Body, collection = NOTES): Promise<string> {
    return (await this.json("write", collection, JSON.stringify(body))).key;
  }

  async list(collection: string): Promise<Body[]> {
    const lines = (await this.run("list", collection, "--json")).split("\n").filter(Boolean);
    return lines.map((line) => JSON.parse(line).body);
  }

  async expectNotes(texts: string[]): Promise<void> {
    assert.deepEqual((await this.list(NOTES)).map((body) => body?.text).sort(), texts.toSorted());
  }

  /** Writes a record with a file, and returns its key. */
  async attach(bytes: Uint8Array): Promise<string> {
    writeFileSync(join(this.#machine.home, "upload"), bytes);
    return (await this.json("file", "put", "upload")).key;
  }

  async expectFile(key: string, bytes: Uint8Array): Promise<void> {
    await this.run("file", "get", key, key);
    assert.ok(readFileSync(join(this.#machine.home, key)).equals(bytes), "the file differs");
  }
}
