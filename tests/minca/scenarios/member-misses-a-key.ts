// An app changes the key while `holdfast member` is away. Only Holdfast admits a member with an earlier key.

import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { Member } from "../support/programs.ts";

export default async function (host: Host): Promise<void> {
  const app = await Device.subscriber(host);
  const space = await app.found();
  const member = new Member();
  await member.run("init");
  await member.run("join", await app.invite(space));
  await member.run("sync");
  await member.write({ text: "joined" });
  await member.run("sync");
  await app.expectNotes(space, ["joined"]);

  await app.node.spaces.changeKey(space);
  await app.write(space, "from the app");
  await settle(space, app);
  await member.run("sync");
  await member.write({ text: "from the member" });
  await member.run("sync");
  await member.expectNotes(["joined", "from the app", "from the member"]);
  await app.expectNotes(space, ["joined", "from the app", "from the member"]);
  await settle(space, app);
}
