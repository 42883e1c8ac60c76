// Holdfast takes over from `minca host`. A new device then finds the records, files and balances.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";

/** The driver's payments into each balance, less its refund. */
const DOLLARS = 19;

function assertBalance(status: { state: string; balance?: number } | null | undefined): void {
  assert.deepEqual([status?.state, Math.round((status?.balance ?? 0) / 10_000)], ["active", DOLLARS * 100]);
}

export default async function (host: Host): Promise<void> {
  const laptop = await Device.guest(host);
  const diary = await laptop.found();
  const { status } = await laptop.node.hosting.use(host.url);
  await host.fund(status?.subscription ?? "");
  await eventually(async () => assert.equal((await laptop.node.hosting.list())[0].status?.carrying, true));
  const photo = randomBytes(600_000);
  const key = await laptop.attach(diary, "holiday", photo);
  await laptop.untilFileFetched(diary);
  const draft = await laptop.write(diary, "draft");
  await laptop.node.records.update(diary, draft.key, { text: "final" });
  await settle(diary, laptop);
  await laptop.close();

  const founder = await Device.guest(host);
  const { collections, records, hosting } = founder.node;
  const club = await founder.found();
  await collections.define(club, { name: "std.host", schema: { type: "object" }, rules: { onePer: ["url"] } });
  await records.put(club, "std.host", { url: host.url, did: host.did });
  await host.fund(`space:${club}`);
  await eventually(async () => assert.equal((await hosting.space(club))[0].status?.carrying, true));
  const logo = randomBytes(1_000);
  const logoKey = await founder.attach(club, "logo", logo);
  await founder.untilFileFetched(club);
  const invite = await founder.invite(club);
  await founder.close();

  await host.migrate();

  const phone = await Device.recover(host, laptop.code, diary);
  await phone.expectNotes(diary, ["holiday", "final"]);
  await phone.expectFile(diary, key, photo);
  await eventually(async () => assertBalance((await phone.node.hosting.list())[0]?.status));

  const member = await Device.guest(host);
  await member.join(invite);
  await member.expectFile(club, logoKey, logo);
  await eventually(async () => assertBalance((await member.node.hosting.space(club))[0]?.status));
}
