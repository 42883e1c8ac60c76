// The host fetches files from their writer, and serves them after the writer has left.

import { randomBytes } from "node:crypto";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  const laptop = await Device.subscriber(host);
  const space = await laptop.found();
  const files = new Map<string, Uint8Array>();
  // One byte, about one chunk, and many chunks.
  for (const size of [1, 256 * 1024, 5_000_000]) {
    const bytes = randomBytes(size);
    files.set(await laptop.attach(space, `${size} bytes`, bytes), bytes);
  }
  const invite = await laptop.invite(space);
  await settle(space, laptop);
  await laptop.close();

  const guest = await Device.guest(host);
  await guest.join(invite);
  for (const [key, bytes] of files) await guest.expectFile(space, key, bytes);
  const reply = randomBytes(600_000);
  const key = await guest.attach(space, "reply", reply);
  await settle(space, guest);
  await guest.close();

  const returned = await laptop.reopen(space);
  await returned.expectFile(space, key, reply);
  await settle(space, returned);
}
