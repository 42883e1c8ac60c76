// An app and `holdfast member` each recover the other's account from its code, and write to it.

import { randomBytes } from "node:crypto";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { Member } from "../support/programs.ts";

async function memberRecovers(host: Host): Promise<void> {
  const app = await Device.subscriber(host);
  const space = await app.found();
  const photo = randomBytes(300_000);
  const key = await app.attach(space, "from the app", photo);
  await app.untilFileFetched(space);
  await app.untilLevel(space);

  const member = new Member();
  await member.recover(host.url, app.code);
  await member.expectNotes(["from the app"]);
  await member.expectFile(key, photo);
  await member.write({ text: "from the member" });
  await member.run("sync");
  await app.expectNotes(space, ["from the app", "from the member"]);
  await settle(space, app);
}

async function appRecovers(host: Host): Promise<void> {
  const member = new Member();
  const { recoveryCode } = await member.json("init");
  const { id: space } = await member.json("found", "notes");
  await member.run("host", "use", host.url);
  await member.write({ text: "from the member" });
  await member.run("sync");
  const photo = randomBytes(300_000);
  const key = await member.attach(photo);

  const app = await Device.recover(host, recoveryCode, space);
  await app.expectNotes(space, ["from the member"]);
  await app.expectFile(space, key, photo);
  await app.write(space, "from the app");
  await settle(space, app);
  await member.run("sync");
  await member.expectNotes(["from the member", "from the app"]);
}

export default async function (host: Host): Promise<void> {
  await memberRecovers(host);
  await appRecovers(host);
}
