// Two devices of one account are never online together.

import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  let laptop = await Device.subscriber(host);
  const space = await laptop.found();
  const edited = await laptop.write(space, "first draft");
  const deleted = await laptop.write(space, "obsolete");
  await settle(space, laptop);
  await laptop.close();

  let phone = await Device.recover(host, laptop.code, space);
  await phone.expectNotes(space, ["first draft", "obsolete"]);
  await phone.node.records.update(space, edited.key, { text: "second draft" });
  await phone.node.records.delete(space, deleted.key);
  await settle(space, phone);
  await phone.close();

  // These are more than one message holds, and reach the host by reconciling.
  const backlog = Array.from({ length: 220 }, (_, index) => `offline ${index}`);
  laptop = await laptop.reopen(space, "offline");
  for (const text of backlog) await laptop.write(space, text);
  await laptop.close();
  laptop = await laptop.reopen(space);
  await laptop.expectNotes(space, ["second draft", ...backlog]);
  await settle(space, laptop);
  await laptop.close();

  phone = await phone.reopen(space);
  await phone.expectNotes(space, ["second draft", ...backlog]);
  await settle(space, phone);
}
