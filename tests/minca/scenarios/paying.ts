// An account subscribes to a paid host, and pays by card.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";

export default async function (host: Host): Promise<void> {
  const laptop = await Device.guest(host);
  const space = await laptop.found();
  await laptop.write(space, "before paying");
  const unpaid = await laptop.node.hosting.use(host.url);
  assert.deepEqual([unpaid.status?.state, unpaid.status?.carrying], ["none", false]);

  const { checkout } = await laptop.node.hosting.pay(host.url, { amount: "5", method: "checkout" });
  await host.pay(checkout);
  await eventually(async () => {
    const [paid] = await laptop.node.hosting.list();
    assert.deepEqual([paid.status?.state, paid.status?.carrying], ["active", true]);
  });
  await laptop.write(space, "after paying");
  await settle(space, laptop);
  await laptop.close();

  const phone = await Device.recover(host, laptop.code, space);
  await phone.expectNotes(space, ["before paying", "after paying"]);
  assert.equal((await phone.node.hosting.list())[0].status?.state, "active");
  await settle(space, phone);
}
