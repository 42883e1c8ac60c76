// `holdfast member` joins an app's space. They share records, derived keys and files.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { SEATS, VOTES } from "../support/collections.ts";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { Member } from "../support/programs.ts";

export default async function (host: Host): Promise<void> {
  const app = await Device.subscriber(host);
  const { records, collections } = app.node;
  const space = await app.found();
  for (const definition of [VOTES, SEATS]) await collections.define(space, definition);
  const note = await app.write(space, "from the app");
  const seat = await records.put(space, SEATS.name, { seat: "1a", holder: "app" });
  const photo = randomBytes(600_000);
  const photoKey = await app.attach(space, "photo", photo);
  await app.untilFileFetched(space);

  const [member, other] = [new Member(), new Member()];
  for (const [device, short] of [[member, false], [other, true]] as const) {
    const invite = await app.invite(space, { short });
    await device.run("init");
    await device.run("join", invite);
    await device.run("sync");
    await device.expectNotes(["from the app", "photo"]);
  }
  await member.expectFile(photoKey, photo);

  await member.run("edit", note.key, JSON.stringify({ text: "edited by the member" }));
  await member.write({ text: "from the member" });
  assert.equal(await member.write({ seat: "1a", holder: "member" }, SEATS.name), seat.key);
  const vote = await member.write({ poll: "lunch", choice: "soup" }, VOTES.name);
  await member.run("sync");
  const reply = randomBytes(600_000);
  await app.expectFile(space, await member.attach(reply), reply);
  await app.expectNotes(space, ["edited by the member", "from the member", "photo"]);
  await app.expectBody(space, seat.key, { seat: "1a", holder: "member" });
  await app.expectBody(space, vote, { poll: "lunch", choice: "soup" });
  await settle(space, app);
}
