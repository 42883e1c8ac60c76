// Records of `onePer` collections, with owned and with shared keys, in a private and a public space.

import assert from "node:assert/strict";
import { SEATS, VOTES } from "../support/collections.ts";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  // The host can check the rule itself only in a public space.
  for (const visibility of ["private", "public"] as const) {
    const founder = await Device.subscriber(host);
    const space = await founder.found(visibility);
    for (const definition of [VOTES, SEATS]) await founder.node.collections.define(space, definition);
    await founder.node.records.put(space, VOTES.name, { poll: "lunch", choice: "soup" });
    const vote = await founder.node.records.put(space, VOTES.name, { poll: "lunch", choice: "salad" });
    const seat = await founder.node.records.put(space, SEATS.name, { seat: "1a", holder: "founder" });

    const member = await Device.guest(host);
    await member.join(await founder.invite(space));
    await member.expectBody(space, vote.key, { poll: "lunch", choice: "salad" });
    await member.expectBody(space, seat.key, { seat: "1a", holder: "founder" });
    await member.node.records.put(space, VOTES.name, { poll: "lunch", choice: "soup" });
    await member.node.records.put(space, SEATS.name, { seat: "1a", holder: "member" });
    await settle(space, founder, member);
    await founder.close();
    await member.close();

    const recovered = await Device.recover(host, founder.code, space);
    await recovered.expectBody(space, seat.key, { seat: "1a", holder: "member" });
    await settle(space, recovered);
    const list = (collection: string) => recovered.node.records.list(space, { collection });
    assert.deepEqual((await list(VOTES.name)).map((record) => record.body?.choice).sort(), ["salad", "soup"]);
    assert.equal((await list(SEATS.name)).length, 1);
    await recovered.close();
  }
}
