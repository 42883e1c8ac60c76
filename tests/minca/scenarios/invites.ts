// Guests join while the inviter is away: with a long invite, a short link, and as a reader.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  let founder = await Device.subscriber(host);
  const space = await founder.found();
  await founder.write(space, "welcome");
  const long = await founder.invite(space);
  const short = await founder.invite(space, { short: true });
  // The library falls back to the long form if no mailbox takes the invite.
  assert.ok(short.length < long.length / 2, "the host's mailbox did not take the invite");
  const view = await founder.node.spaces.invite(space, { write: false });
  await settle(space, founder);
  await founder.close();

  const editors = [await Device.guest(host), await Device.guest(host)];
  await editors[0].join(long);
  await editors[1].join(short);
  await editors[0].write(space, "by invite");
  await editors[1].write(space, "by link");
  const reader = await Device.guest(host);
  await reader.node.spaces.join(view);
  await reader.node.spaces.hold(space);

  founder = await founder.reopen(space);
  const everyone = [founder, reader, ...editors];
  for (const device of everyone) await device.expectNotes(space, ["welcome", "by invite", "by link"]);
  await settle(space, ...everyone);
  const { members } = await founder.node.spaces.access(space);
  const expected = [founder, ...editors].map((device) => device.node.did);
  assert.deepEqual(members.map((member) => member.did).sort(), expected.sort());
}
