// One device holds only the collections that it uses, and another skips superseded versions.

import assert from "node:assert/strict";
import { Device, NOTES, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";
import { versionsIn } from "../support/wire.ts";

function hasReceived(device: Device, space: string, version: string): boolean {
  return versionsIn(device.traffic(space)).some(({ id }) => id === version);
}

async function expectComplete(device: Device, space: string, collection: string, count: number): Promise<void> {
  await eventually(async () => {
    const { records, complete } = await device.node.records.query(space, { collection });
    assert.deepEqual([records.length, complete], [count, true]);
  });
}

export default async function (host: Host): Promise<void> {
  const full = await Device.subscriber(host);
  const space = await full.found();
  const { key } = await full.write(space, "first");
  const superseded = await full.node.records.update(space, key, { text: "second" });
  await full.node.records.update(space, key, { text: "third" });
  const task = await full.node.records.put(space, "app.task", { done: false });
  // Only a space with a keeper is held in part.
  await eventually(async () => assert.equal((await full.node.spaces.access(space)).keepers[0]?.did, host.did));
  await settle(space, full);
  await full.close();

  const partial = await Device.recover(host, full.code, space, { cache: { collections: [NOTES] } });
  await expectComplete(partial, space, NOTES, 1);
  await partial.write(space, "from a partial copy");
  await settle(space, partial);
  assert.ok(!hasReceived(partial, space, task.version), "the host sent a collection that the device does not hold");
  await expectComplete(partial, space, "app.task", 1);
  assert.ok(hasReceived(partial, space, task.version));

  const shallow = await Device.recover(host, full.code, space, { shallow: true });
  await shallow.expectNotes(space, ["third", "from a partial copy"]);
  await shallow.node.records.update(space, key, { text: "from a shallow copy" });
  await partial.expectNotes(space, ["from a shallow copy", "from a partial copy"]);
  await settle(space, partial, shallow);
  assert.ok(!hasReceived(shallow, space, superseded.version), "the host sent a superseded version");
}
