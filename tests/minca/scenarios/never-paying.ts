// An account enters a paid host's address, never pays, and shares a space that another host keeps.
//
// This fails if the description has `limits`, even of zero bytes: the app then names the host as a keeper.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { OtherHost } from "../support/other-host.ts";

export default async function (host: Host): Promise<void> {
  const free = await new OtherHost().start();
  // This connection stands in for WebRTC.
  const founder = await Device.guest(free, { network: { nodes: [`${free.url.replace("http", "ws")}/peer#${free.did}`] } });
  const space = await founder.found();
  await founder.node.hosting.use(host.url);
  const editor = await Device.subscriber(free);
  await editor.join(await founder.node.spaces.invite(space, { role: "editor" }));
  await editor.write(space, "first");
  await founder.expectNotes(space, ["first"]);

  // Once a space has keepers, a guest leaves its invite's other hosts.
  let guest = await Device.guest(free);
  await guest.node.spaces.join(await editor.node.spaces.invite(space, { write: false }));
  await guest.node.spaces.hold(space);
  await guest.expectNotes(space, ["first"]);
  await guest.close();
  guest = await guest.reopen(space);
  await editor.write(space, "second");
  await guest.expectNotes(space, ["first", "second"]);

  // An app also drops unused records from a space with keepers.
  assert.deepEqual((await founder.node.spaces.access(space)).keepers, []);

  // The driver expects the host to store something.
  const payer = await Device.guest(host);
  await payer.node.hosting.use(host.url);
  await host.pay((await payer.node.hosting.pay(host.url, { amount: "5", method: "checkout" })).checkout);
  await payer.node.hosting.use(host.url);
  await settle(await payer.found(), payer);
}
