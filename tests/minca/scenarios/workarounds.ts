// Shows the app's behaviour behind each of Holdfast's workarounds, with upstream's host, which has none.
// If a step fails with every supported release, its workaround can go.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";
import { beat, dropSent, holdReceived, sockets } from "../support/wire.ts";

export default async function (host: Host): Promise<void> {
  const laptop = await Device.subscriber(host);
  const space = await laptop.found();
  await eventually(async () => assert.equal((await laptop.node.spaces.access(space)).keepers[0]?.did, host.did));
  await laptop.untilLevel(space);

  // Only the initiator sends requests.
  let phone = await Device.recover(host, laptop.code, space);
  while (phone.node.sessionDid > host.did) {
    await phone.close();
    phone = await Device.recover(host, laptop.code, space);
  }
  await settle(space, laptop, phone);
  const pending = async (): Promise<number> => (await phone.node.spaces.status(space)).pending;
  const sent = (type: string): number =>
    phone.traffic(space).filter(({ direction, message }) => direction === "sent" && message.type === type).length;

  /** Asserts that the answer to `request`, which `release` delivers, confirms a write that the host never got. */
  async function expectFalseConfirmation(request: string, release: () => void, workaround: string): Promise<void> {
    const requests = sent(request);
    dropSent.add("push-update").add("versions");
    await phone.write(space, "lost");
    await eventually(async () => {
      await beat();
      assert.ok(sent(request) > requests, `the app sent no ${request}`);
    });
    assert.equal(await pending(), 1);
    release();
    await eventually(async () => assert.equal(await pending(), 0, `${workaround} are no longer needed`));
    dropSent.clear();
    await settle(space, laptop, phone);
  }

  await expectFalseConfirmation("reconcile", holdReceived("reconciled"), "reversed sessions");

  // The phone misses this record, so that it has something to ask for.
  const releaseVersions = holdReceived("push-update", "versions");
  await laptop.write(space, "wanted");
  await laptop.untilLevel(space);
  await expectFalseConfirmation("want", releaseVersions, "withheld answers");

  // One request that hears nothing for 5 s stops the downloads.
  const release = holdReceived("file", "file-done");
  await laptop.attach(space, "first", randomBytes(100));
  await eventually(async () => assert.ok(sent("want-file") > 0));
  await sleep(7_000);
  release();
  const requests = sent("want-file");
  const photo = randomBytes(100);
  const key = await laptop.attach(space, "second", photo);
  await sleep(10_000);
  assert.equal(sent("want-file"), requests, "empty file frames are no longer needed");

  // Only a new connection starts them again.
  sockets.get(`${phone.node.sessionDid} ${space}`)?.close();
  await eventually(async () => assert.ok(sent("want-file") > requests, "a forced redial no longer helps"));
  await phone.expectFile(space, key, photo);
}
