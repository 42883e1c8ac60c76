// New devices of a group with a long access history get each record about once, whoever initiates.

import assert from "node:assert/strict";
import * as minca from "@minca/core";
import { Device, NOTES, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";
import { versionsIn } from "../support/wire.ts";

const MEMBERS = 30;
const RECORDS = 300;

export default async function (host: Host): Promise<void> {
  const founder = await Device.subscriber(host);
  const space = await founder.found();
  for (let count = 0; count < MEMBERS; count++) {
    const { signer } = await minca.rootFromSeed(minca.generateSeed());
    await founder.node.spaces.assign(space, signer.did, "editor");
  }
  const ids = new Set<string>();
  while (ids.size < RECORDS) ids.add((await founder.write(space, "note")).version);
  await founder.untilLevel(space);
  await founder.close();

  // A device's key is random, and decides its role.
  const untried = new Set([true, false]);
  while (untried.size > 0) {
    const device = await Device.recover(host, founder.code, space);
    await eventually(async () => {
      assert.equal((await device.node.records.list(space, { collection: NOTES })).length, RECORDS);
    });
    if (untried.delete(device.node.sessionDid < host.did)) await settle(space, device);
    const copies = versionsIn(device.traffic(space)).filter(({ id }) => ids.has(id)).length / RECORDS;
    assert.ok(copies <= 1.3, `each record arrived ${copies} times`);
    await device.close();
  }
}
