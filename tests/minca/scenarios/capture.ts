// Writes every kind of key, and changes access. If CAPTURE_FILE is set, it saves the versions and
// the nodes' fingerprints there, as in tests/data/vectors/minca.json, which the fast tier replays.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import process from "node:process";
import { lineKey, parseSpaceInvite } from "@minca/core";
import { LEDGER, SEATS, VOTES } from "../support/collections.ts";
import { Device, NOTES, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";
import { traffic, versionsIn } from "../support/wire.ts";

function lastSums(device: Device, space: string, shallow?: true): Record<string, string> {
  const hello = device.traffic(space).findLast((entry) => entry.direction === "sent" && entry.message.type === "hello");
  assert.ok(hello?.message.sums);
  assert.equal(hello.message.shallow, shallow);
  return hello.message.sums;
}

async function capture(host: Host, visibility: "private" | "public"): Promise<object> {
  const founder = await Device.subscriber(host);
  const { records, collections, spaces } = founder.node;
  const space = await founder.found(visibility);
  const invite = await founder.invite(space);
  for (const definition of [VOTES, SEATS, LEDGER]) await collections.define(space, definition);

  const generated = await founder.write(space, "generated");
  for (const text of ["edited", "edited again"]) await records.update(space, generated.key, { text });
  await records.put(space, NOTES, { text: "named" }, { key: "pinned" });
  await records.delete(space, (await founder.write(space, "deleted")).key);
  for (const choice of ["soup", "salad"]) await records.put(space, VOTES.name, { poll: "lunch", choice });
  const seat = await records.put(space, SEATS.name, { seat: "1a", holder: "founder" });
  const line = await lineKey(founder.node.did, LEDGER.name);
  await records.put(space, LEDGER.name, { balance: 0 }, { key: line });
  for (const balance of [1, 2]) await records.update(space, line, { balance });

  const member = await Device.guest(host);
  await member.join(invite);
  await member.expectBody(space, seat.key, { seat: "1a", holder: "founder" });
  await member.node.records.put(space, SEATS.name, { seat: "1a", holder: "member" });
  await settle(space, founder, member);
  await member.close();

  await spaces.removeMember(space, member.node.did);
  if (visibility === "private") {
    await eventually(async () => assert.equal((await spaces.access(space)).key?.changes, 1));
  }
  await founder.write(space, "after the removal");
  await founder.untilLevel(space);
  const shallow = await Device.recover(host, founder.code, space, { shallow: true });
  await shallow.expectNotes(space, ["edited again", "named", "after the removal"]);
  await settle(space, founder, shallow);

  const sent = versionsIn(traffic.filter((entry) => entry.space === space && entry.direction === "sent"));
  const captured = {
    space: parseSpaceInvite(invite).space,
    versions: Array.from(Map.groupBy(sent, ({ id }) => id).values(), ([first]) => first),
    sums: lastSums(founder, space),
    shallowSums: lastSums(shallow, space, true),
  };
  await founder.close();
  await shallow.close();
  return captured;
}

export default async function (host: Host): Promise<void> {
  const spaces = [await capture(host, "private"), await capture(host, "public")];
  if (process.env.CAPTURE_FILE) writeFileSync(process.env.CAPTURE_FILE, `${JSON.stringify(spaces, null, 1)}\n`);
}
