// A record that an app failed to store arrives with its next heartbeats.

import assert from "node:assert/strict";
import { memoryStores } from "@minca/storage/memory";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";
import { beat, versionsIn } from "../support/wire.ts";

export default async function (host: Host): Promise<void> {
  const laptop = await Device.subscriber(host);
  const space = await laptop.found();
  await laptop.write(space, "before");
  await settle(space, laptop);

  let isFailing = false;
  const memory = memoryStores();
  const stores = async (path: string) => {
    const store = await memory(path);
    const putVersion = (version: object) => (isFailing ? Promise.reject(new Error("full")) : store.putVersion(version));
    return { ...store, putVersion };
  };
  const phone = await Device.recover(host, laptop.code, space, { stores });
  await settle(space, laptop, phone);

  isFailing = true;
  const { key, version } = await laptop.write(space, "during the fault");
  // The host pushes the record, and then offers it.
  await eventually(async () => {
    await beat();
    assert.ok(versionsIn(phone.traffic(space)).filter(({ id }) => id === version).length >= 2);
  });
  await beat();
  assert.equal(await phone.node.records.get(space, key), null);

  isFailing = false;
  await beat();
  // These heartbeats only leave a busy machine time to answer the first.
  for (let spare = 5; spare > 0 && !(await phone.node.records.get(space, key)); spare--) await beat();
  assert.ok(await phone.node.records.get(space, key), "the host delays the record");
}
