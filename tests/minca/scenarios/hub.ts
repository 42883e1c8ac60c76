// Two accounts share a folder with hub.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Host } from "../support/host.ts";
import { HUB, Machine } from "../support/programs.ts";

export default async function (host: Host): Promise<void> {
  const [owner, guest] = [new Machine(), new Machine()];
  const path = (machine: Machine, name: string) => join(machine.home, "tree", name);
  const hub = (machine: Machine, command: string) => machine.run(HUB, ["-C", "tree", command]);

  await owner.run(HUB, ["init", "tree", "--host", host.url]);
  const photo = randomBytes(1_000_000);
  writeFileSync(path(owner, "photo.jpg"), photo);
  writeFileSync(path(owner, "todo.txt"), "milk\n");
  await hub(owner, "sync");
  await guest.run(HUB, ["clone", (await hub(owner, "invite")).trim(), "tree"]);
  assert.ok(readFileSync(path(guest, "photo.jpg")).equals(photo));

  writeFileSync(path(owner, "todo.txt"), "milk\nbread\n");
  writeFileSync(path(guest, "todo.txt"), "tea\nmilk\n");
  for (const machine of [owner, guest, owner]) await hub(machine, "sync");
  assert.equal(readFileSync(path(owner, "todo.txt"), "utf8"), "tea\nmilk\nbread\n");
}
