// A photo whose uploader left too early reaches the other devices when the uploader returns.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";
import { dropSent, type Message } from "../support/wire.ts";

export default async function (host: Host): Promise<void> {
  const phone = await Device.subscriber(host);
  const space = await phone.found();
  await phone.untilLevel(space);
  const laptop = await Device.recover(host, phone.code, space);
  await settle(space, phone, laptop);
  const count = (matches: (message: Message) => boolean): number =>
    laptop.traffic(space).filter(({ message }) => matches(message)).length;

  // The record arrives, but the phone leaves before it has uploaded anything.
  dropSent.add("file").add("file-done");
  const photo = randomBytes(600_000);
  const key = await phone.attach(space, "photo", photo);
  await phone.untilLevel(space);
  await phone.close();
  dropSent.clear();
  await eventually(async () => assert.ok(count(({ missing }) => Boolean(missing?.length)), "nothing is missing yet"));

  // Long enough for the front-end to forget the request, and to park the socket.
  const dials = count(({ type }) => type === "open");
  await sleep(40_000);
  assert.equal(count(({ type }) => type === "open"), dials, "a redial cannot help yet");

  // Reading the file would make the app ask for it, so this looks at the traffic first.
  await phone.reopen(space);
  await eventually(async () => assert.ok(count(({ chunk }) => chunk === 2), "the photo has not arrived"));
  await laptop.expectFile(space, key, photo);
  assert.equal(count(({ type }) => type === "open"), dials + 1);
}
