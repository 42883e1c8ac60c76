// New devices of a group with a long access history get each record about once, whoever initiates.

import assert from "node:assert/strict";
import { settle } from "../support/device.ts";
import { copies, downloads, foundGroup } from "../support/group.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  const group = await foundGroup(host, 300);
  for await (const { device } of downloads(group)) {
    await settle(group.space, device);
    assert.ok(copies(group, device) <= 1.3, `each record arrived ${copies(group, device)} times`);
  }
}
