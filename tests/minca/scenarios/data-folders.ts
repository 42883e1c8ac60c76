// The `minca` command and `holdfast member` each use a data folder that the other made.

import assert from "node:assert/strict";
import { join } from "node:path";
import { generateSeed, type Item, seedToRecoveryCode } from "@minca/core";
import { Device, NOTES, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { MINCA } from "../support/installation.ts";
import { Machine, Member } from "../support/programs.ts";
import { eventually } from "../support/wait.ts";

/** Returns a function that runs the `minca` command on a data folder. */
function mincaIn(folder: string, code: string) {
  const machine = new Machine();
  const variables = { MINCA_HOME: folder, MINCA_RECOVERY_CODE: code };
  return async (command: string, input?: object) => {
    const words = [...command.split(" "), ...(input ? ["--json", JSON.stringify(input)] : [])];
    return JSON.parse(await machine.run(MINCA, words, { variables }));
  };
}

/** Each client writes a record and edits the other's. The result then goes through the host to an app. */
async function share(host: Host, member: Member, code: string, space: string): Promise<void> {
  const minca = mincaIn(member.folder, code);
  // The command answers from its own store, while it reads the folder in the background.
  const expectNotes = (texts: string[]): Promise<Item[]> =>
    eventually(async () => {
      const { records } = await minca("records query", { space, collection: NOTES });
      assert.deepEqual(records.map((record: Item) => record.body?.text).sort(), texts);
      return records;
    });

  const key = await member.write({ text: "first" });
  await expectNotes(["first"]);
  await minca("records update", { space, key, body: { text: "edited by minca" } });
  await minca("records put", { space, records: [{ collection: NOTES, body: { text: "second" } }] });
  await member.expectNotes(["edited by minca", "second"]);

  const second = (await expectNotes(["edited by minca", "second"])).find((record) => record.key !== key);
  assert.ok(second);
  await member.run("edit", second.key, JSON.stringify({ text: "edited by the member" }));
  const texts = ["edited by minca", "edited by the member"];
  await expectNotes(texts);

  await member.run("host", "use", host.url);
  await member.run("sync");
  const app = await Device.recover(host, code, space);
  await app.expectNotes(space, texts);
  await settle(space, app);
}

export default async function (host: Host): Promise<void> {
  const member = new Member();
  const { recoveryCode } = await member.json("init");
  await share(host, member, recoveryCode, (await member.json("found", "notes")).id);

  const folder = join(new Machine().home, "data");
  const code = seedToRecoveryCode(generateSeed());
  const minca = mincaIn(folder, code);
  await minca("init --existing --name Notes");
  const { id } = await minca("spaces create", { name: "notes", visibility: "private" });
  await share(host, new Member({ folder, code }), code, id);
}
