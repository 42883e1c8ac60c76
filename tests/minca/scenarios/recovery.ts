// After a restart of the host, the recovery code alone brings back every space, with a photo.

import { randomBytes } from "node:crypto";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";

export default async function (host: Host): Promise<void> {
  const lost = await Device.subscriber(host);
  const diary = await lost.found("private");
  const blog = await lost.found("public");
  const photo = randomBytes(300_000);
  const key = await lost.attach(diary, "holiday", photo);
  await lost.write(blog, "hello, world");
  await lost.untilLevel(blog);
  await settle(diary, lost);
  await lost.close();
  await host.kill();
  await host.start();

  const found = await Device.recover(host, lost.code, diary);
  await found.expectNotes(diary, ["holiday"]);
  await found.expectFile(diary, key, photo);
  await eventually(() => found.node.spaces.hold(blog));
  await found.expectNotes(blog, ["hello, world"]);
  await settle(diary, found);
}
