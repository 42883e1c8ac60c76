// A removal waits for a host of the account that the device has never reached, and keeps the writes there.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { OtherHost } from "../support/other-host.ts";
import { Member } from "../support/programs.ts";
import { eventually } from "../support/wait.ts";

export default async function (host: Host): Promise<void> {
  const other = new OtherHost();
  const second = await other.start();
  const founder = await Device.subscriber(host);
  const space = await founder.found();
  await founder.node.hosting.use(second.url);
  await founder.write(space, "at both hosts");
  const editor = await Device.guest(host);
  await editor.join(await founder.invite(space));
  await settle(space, founder, editor);
  await founder.close();

  await host.kill();
  const earlier = editor.traffic(space).length;
  await editor.write(space, "only at the second host");
  await eventually(async () => {
    const later = editor.traffic(space).slice(earlier);
    assert.ok(later.some(({ direction, message }) => direction === "received" && message.type === "stored"));
  });
  await editor.close();
  await other.stop();
  await host.start();

  const phone = new Member();
  await phone.recover(host.url, founder.code);
  await assert.rejects(phone.run("remove", editor.node.did), /could not be read/);

  await other.start();
  await phone.run("remove", editor.node.did);
  await phone.expectNotes(["at both hosts", "only at the second host"]);
}
