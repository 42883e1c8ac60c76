// A space pays for itself. None of its members has a subscription.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";

export default async function (host: Host): Promise<void> {
  const founder = await Device.guest(host);
  const { collections, records, hosting } = founder.node;
  const space = await founder.found();
  await collections.define(space, { name: "std.host", schema: { type: "object" }, rules: { onePer: ["url"] } });
  await records.put(space, "std.host", { url: host.url, did: host.did });
  await founder.write(space, "from the founder");
  assert.equal((await hosting.space(space))[0].status?.carrying, false);

  const { checkout } = await hosting.payForSpace(space, host.url, { amount: "5", method: "checkout" });
  await host.pay(checkout);
  await eventually(async () => {
    const [paid] = await hosting.space(space);
    assert.deepEqual([paid.status?.state, paid.status?.carrying], ["active", true]);
  });
  const invite = await founder.invite(space);
  await settle(space, founder);
  await founder.close();

  const member = await Device.guest(host);
  await member.join(invite);
  await member.expectNotes(space, ["from the founder"]);
  await member.write(space, "from a member");
  await settle(space, member);
}
