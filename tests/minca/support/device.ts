// A real Minca node, with the steps and assertions that scenarios share.

import assert from "node:assert/strict";
import * as minca from "@minca/core";
import { memoryStores } from "@minca/storage/memory";
import type { Host } from "./host.ts";
import { eventually } from "./wait.ts";
import { type Entry, traffic, untilQuiet } from "./wire.ts";

export const NOTES = "app.note";

export class Device {
  readonly host: Host;
  /** The account's recovery code. */
  readonly code: string;
  readonly node: minca.Node;
  readonly #options: minca.Options;

  private constructor(host: Host, code: string, node: minca.Node, options: minca.Options) {
    this.host = host;
    this.code = code;
    this.node = node;
    this.#options = options;
  }

  static async #start(host: Host, code: string, given: minca.Options): Promise<Device> {
    const options = { stores: memoryStores(), network: {}, ...given };
    const seed = minca.recoveryCodeToSeed(code);
    const node = await minca.createNode({
      ...options,
      signer: (await minca.rootFromSeed(seed)).signer,
      accountKey: await minca.deriveAccountKey(seed),
      contactKey: await minca.deriveContactKeyBytes(seed),
    });
    return new Device(host, code, node, options);
  }

  /** The first device of a new account, which has no subscription. */
  static guest(host: Host, options: minca.Options = {}): Promise<Device> {
    return Device.#start(host, minca.seedToRecoveryCode(minca.generateSeed()), options);
  }

  /** The first device of a new account, which subscribes to a free host. */
  static async subscriber(host: Host): Promise<Device> {
    const device = await Device.guest(host);
    const subscription = await device.node.hosting.use(host.url);
    assert.equal(subscription.status?.carrying, true, subscription.error);
    return device;
  }

  /** A new device that knows only the recovery code. */
  static withCode(host: Host, code: string): Promise<Device> {
    return Device.#start(host, code, {});
  }

  /** A new device that knows only the recovery code and the host's address. It opens `space`. */
  static async recover(host: Host, code: string, space: string, options: minca.Options = {}): Promise<Device> {
    const device = await Device.#start(host, code, { ...options, network: { hosts: [host.url] } });
    await eventually(async () => assert.ok(await device.node.spaces.get(space), "the space was not recovered"));
    await device.node.spaces.hold(space);
    return device;
  }

  /** Starts a closed device again with its stores, and opens `space`. */
  async reopen(space: string, network: "online" | "offline" = "online"): Promise<Device> {
    const options = { ...this.#options, network: network === "online" ? {} : undefined };
    const device = await Device.#start(this.host, this.code, options);
    await device.node.spaces.hold(space);
    return device;
  }

  close(): Promise<void> {
    return this.node.close();
  }

  /** What this run of the device has exchanged with the host in `space`. */
  traffic(space: string): Entry[] {
    return traffic.filter((entry) => entry.space === space && entry.device === this.node.sessionDid);
  }

  /** Creates a space with the role `editor`, and keeps it open. */
  async found(visibility: "private" | "public" = "private"): Promise<string> {
    const { id } = await this.node.spaces.create({ ...minca.team, name: "Notes", visibility });
    await this.node.spaces.hold(id);
    return id;
  }

  /** Makes an invite for an editor, and waits until the host knows it. */
  async invite(space: string, options: { short?: boolean } = {}): Promise<string> {
    const invite = await this.node.spaces.invite(space, { role: "editor", ...options });
    await this.untilLevel(space);
    return invite;
  }

  /** Joins a space as a member, and keeps it open. */
  async join(invite: string): Promise<string> {
    const { id } = await this.node.spaces.join(invite);
    await this.node.spaces.hold(id);
    await eventually(async () => assert.ok((await this.node.spaces.get(id))?.writable, "the join is incomplete"));
    return id;
  }

  write(space: string, text: string): Promise<minca.Item> {
    return this.node.records.put(space, NOTES, { text });
  }

  /** Writes a note with a file, and returns the note's key. */
  async attach(space: string, text: string, bytes: Uint8Array): Promise<string> {
    const file = await this.node.records.addFile(space, bytes, { mime: "image/jpeg" });
    return (await this.node.records.put(space, NOTES, { text, file })).key;
  }

  /** Waits until the host has fetched this device's one file. `minca host` confirms a record before that. */
  async untilFileFetched(space: string): Promise<void> {
    await eventually(async () => {
      const sent = this.traffic(space).filter((entry) => entry.direction === "sent");
      assert.ok(sent.some(({ message }) => typeof message.chunk === "number"), "the host has not fetched the file");
    });
    await untilQuiet();
  }

  /** Waits until the notes have exactly these texts. */
  async expectNotes(space: string, texts: string[]): Promise<void> {
    await eventually(async () => {
      const notes = await this.node.records.list(space, { collection: NOTES });
      assert.deepEqual(notes.map((note) => note.body?.text).sort(), texts.toSorted());
    });
  }

  /** Waits until a record has this body. */
  async expectBody(space: string, key: string, body: minca.Body): Promise<void> {
    await eventually(async () => assert.deepEqual((await this.node.records.get(space, key))?.body, body));
  }

  /** Reads the file in the field `file` of a record. */
  async expectFile(space: string, key: string, bytes: Uint8Array): Promise<void> {
    const file = await eventually(async () => {
      const note = await this.node.records.get(space, key);
      assert.ok(note?.body, "the record is missing");
      return note.body.file as minca.FileRef;
    });
    const read = await this.node.records.readFile(space, file);
    assert.ok(Buffer.from(read).equals(bytes), "the file differs");
  }

  /** Waits until the node is level with the host in `space`, and in its registry if it subscribes. */
  async untilLevel(space: string): Promise<void> {
    const { spaces, hosting, account } = this.node;
    const subscribes = (await hosting.list()).length > 0;
    for (const id of subscribes ? [await account.space(), space] : [space]) {
      await eventually(async () => {
        assert.ok(await spaces.reached(id, this.host.did, 1_000), "the node is not level with the host");
        assert.equal((await spaces.status(id)).pending, 0, "the host has not confirmed every write");
      });
      assert.equal((await spaces.status(id)).rejected, 0, "the node refused versions from the host");
    }
  }
}

/** Asserts that the devices become level with the host, and that every open node then stays quiet. */
export async function settle(space: string, ...devices: Device[]): Promise<void> {
  for (const device of devices) await device.untilLevel(space);
  await untilQuiet();
  for (const device of devices) await device.untilLevel(space);
}
