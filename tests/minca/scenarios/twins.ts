// A new app writes a `onePer` record that exists at the key of sync version 8. Our client follows the app.

import assert from "node:assert/strict";
import { VOTES } from "../support/collections.ts";
import { Device } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { Member } from "../support/programs.ts";
import { eventually } from "../support/wait.ts";

const vote = (choice: string) => ({ poll: "lunch", choice });

export default async function (host: Host): Promise<void> {
  const app = await Device.subscriber(host);
  const space = await app.found();
  await app.node.collections.define(space, VOTES);
  await app.untilLevel(space);
  const [writer, reader] = [new Member(), new Member()];
  for (const member of [writer, reader]) await member.recover(host.url, app.code);

  const key = await app.node.records.onePerKey(space, VOTES.name, vote("any"));
  for (const choice of ["soup", "salad"]) await host.writeEarlierTwin(writer.home, VOTES.name, key, vote(choice));
  await writer.run("sync");
  await reader.run("sync");
  assert.deepEqual(await reader.list(VOTES.name), [vote("salad")]);

  await app.node.records.put(space, VOTES.name, vote("pasta"));
  for (const member of [writer, reader]) {
    await eventually(async () => {
      await member.run("sync");
      assert.deepEqual(await member.list(VOTES.name), [vote("pasta")]);
    });
  }
  assert.match(await writer.run("lost", "list"), /app\.vote/);
  assert.doesNotMatch(await reader.run("lost", "list"), /app\.vote/);

  assert.equal(await reader.write(vote("curry"), VOTES.name), key);
  await reader.run("sync");
  await app.expectBody(space, key, vote("curry"));
}
