// An app's account moves from `minca host` in the documented order, with a file that no device holds.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Device } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { OtherHost } from "../support/other-host.ts";
import { Member } from "../support/programs.ts";
import { eventually } from "../support/wait.ts";

/** Devices fetch no file above 5 MiB until it is opened. */
const VIDEO_BYTES = 6_000_000;

export default async function (host: Host): Promise<void> {
  const other = new OtherHost();
  const old = await other.start();
  const app = await Device.subscriber(old);
  const space = await app.found();
  const photo = randomBytes(300_000);
  const photoKey = await app.attach(space, "photo", photo);
  await app.untilFileFetched(space);

  const departed = await Device.guest(old);
  await departed.join(await app.invite(space));
  const video = randomBytes(VIDEO_BYTES);
  const videoKey = await departed.attach(space, "video", video);
  await departed.untilFileFetched(space);
  await departed.close();
  const friend = await Device.guest(old);
  await friend.join(await app.invite(space));
  for (const device of [app, friend]) await device.expectNotes(space, ["photo", "video"]);

  const member = new Member();
  await member.recover(old.url, app.code);
  await member.run("host", "use", host.url);
  await member.run("verify", "--all", "--repair");

  // The home then lists both hosts, and its *Stop* makes this call.
  await eventually(async () => assert.equal((await app.node.hosting.list()).length, 2));
  await app.node.hosting.stop(old.url);
  await app.write(space, "after the move");
  await eventually(async () => {
    const { keepers } = await app.node.spaces.access(space);
    assert.deepEqual(keepers.map((keeper) => keeper.did), [host.did]);
    assert.ok(await app.node.spaces.reached(space, host.did, 1_000));
    assert.equal((await app.node.spaces.status(space)).pending, 0);
  });
  await other.stop();
  await app.close();

  const texts = ["photo", "video", "after the move"];
  const phone = await Device.recover(host, app.code, space);
  await phone.expectNotes(space, texts);
  await phone.expectFile(space, photoKey, photo);
  await phone.expectFile(space, videoKey, video);

  // An app keeps the hosts of its first invite, so its user must subscribe to follow.
  await friend.node.hosting.use(host.url);
  await friend.expectNotes(space, texts);
  await friend.expectFile(space, videoKey, video);
}
