// A contract judges every version of a line, so even a shallow copy gets them all.

import assert from "node:assert/strict";
import { lineKey } from "@minca/core";
import { LEDGER } from "../support/collections.ts";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  const writer = await Device.subscriber(host);
  const space = await writer.found();
  await writer.node.collections.define(space, LEDGER);
  const key = await lineKey(writer.node.did, LEDGER.name);
  await writer.node.records.put(space, LEDGER.name, { balance: 0 }, { key });
  for (const balance of [1, 2, 3]) await writer.node.records.update(space, key, { balance });
  await settle(space, writer);
  await writer.close();

  const shallow = await Device.recover(host, writer.code, space, { shallow: true });
  await shallow.expectBody(space, key, { balance: 3 });
  await shallow.node.records.update(space, key, { balance: 4 });
  const full = await Device.recover(host, writer.code, space);
  await full.expectBody(space, key, { balance: 4 });
  await settle(space, shallow, full);

  for (const { node } of [shallow, full]) {
    const history = await node.records.history(space, key);
    assert.deepEqual(history.map((version) => version.body?.balance).sort(), [0, 1, 2, 3, 4]);
    assert.equal((await node.records.contracts(space, key))?.passes, true);
  }
}
