// Apps join a space of `holdfast member`, which then removes one of them.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { Member } from "../support/programs.ts";

export default async function (host: Host): Promise<void> {
  const member = new Member();
  await member.run("init");
  await member.run("found", "notes");
  await member.run("host", "use", host.url);
  const note = await member.write({ text: "from the member" });
  const long = await member.json("invite", "open", "editor");
  await member.run("sync");
  const short = await member.json("invite", "open", "editor", "--link");
  const photo = randomBytes(600_000);
  const photoKey = await member.attach(photo);

  const [staying, removed] = [await Device.guest(host), await Device.guest(host)];
  const space = await staying.join(long.invite);
  await removed.join(short.invite);
  await staying.expectNotes(space, ["from the member"]);
  await staying.expectFile(space, photoKey, photo);
  await staying.node.records.update(space, note, { text: "edited by an app" });
  const reply = randomBytes(600_000);
  const replyKey = await removed.attach(space, "before the removal", reply);
  await removed.untilFileFetched(space);
  await settle(space, staying, removed);
  await removed.close();
  await member.run("sync");
  await member.expectNotes(["edited by an app", "before the removal"]);
  await member.expectFile(replyKey, reply);

  await member.run("remove", removed.node.did);
  await member.write({ text: "after the removal" });
  await member.run("sync");
  await staying.expectNotes(space, ["edited by an app", "before the removal", "after the removal"]);
  assert.deepEqual((await staying.node.spaces.access(space)).key, { changes: 1, held: true });
  await settle(space, staying);
}
