// A removal changes the key. A member who was away gets the new one, and the removed one is shut out.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";

export default async function (host: Host): Promise<void> {
  const founder = await Device.subscriber(host);
  const space = await founder.found();
  let staying = await Device.guest(host);
  let removed = await Device.guest(host);
  await staying.join(await founder.invite(space));
  await removed.join(await founder.invite(space));
  await removed.write(space, "before");
  await founder.expectNotes(space, ["before"]);
  await settle(space, founder, staying, removed);
  await staying.close();
  await removed.close();

  await founder.node.spaces.removeMember(space, removed.node.did);
  await eventually(async () => assert.equal((await founder.node.spaces.access(space)).key?.changes, 1));
  await founder.write(space, "after");
  await settle(space, founder);
  await founder.close();

  removed = await removed.reopen(space);
  await eventually(async () => {
    const received = removed.traffic(space).filter((entry) => entry.direction === "received");
    assert.deepEqual(new Set(received.map((entry) => entry.message.type)), new Set(["close"]));
  });
  await removed.expectNotes(space, ["before"]);
  await removed.close();

  staying = await staying.reopen(space);
  await staying.expectNotes(space, ["before", "after"]);
  assert.deepEqual((await staying.node.spaces.access(space)).key, { changes: 1, held: true });
  await staying.write(space, "with the new key");

  const recovered = await Device.recover(host, founder.code, space);
  await recovered.expectNotes(space, ["before", "after", "with the new key"]);
  await settle(space, staying, recovered);
}
