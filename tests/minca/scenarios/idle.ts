// Idle devices stay quiet through real heartbeats of both sides, and still hear of the next write.

import { setTimeout as sleep } from "node:timers/promises";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { assertOnlyHellos } from "../support/wire.ts";

export default async function (host: Host): Promise<void> {
  const laptop = await Device.subscriber(host);
  const space = await laptop.found();
  await laptop.write(space, "before");
  await laptop.untilLevel(space);
  const phone = await Device.recover(host, laptop.code, space);
  await settle(space, laptop, phone);

  await assertOnlyHellos(() => sleep(35_000));
  // A chat sends such a message while its user types.
  await phone.node.spaces.send(space, { typing: true });
  await phone.write(space, "after");
  await laptop.expectNotes(space, ["before", "after"]);
  await settle(space, laptop, phone);
}
