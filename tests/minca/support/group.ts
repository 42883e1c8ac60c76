// A group with a long access history, and the first download of its founder's new devices.

import assert from "node:assert/strict";
import * as minca from "@minca/core";
import { Device, NOTES } from "./device.ts";
import type { Host } from "./host.ts";
import { eventually } from "./wait.ts";
import { versionsIn } from "./wire.ts";

const MEMBERS = 30;

export interface Group {
  host: Host;
  /** The founder's recovery code. */
  code: string;
  space: string;
  /** The ids of the records' versions. */
  ids: Set<string>;
}

export interface Download {
  device: Device;
  initiator: "app" | "host";
  /** From the device's start until it lists every record. */
  seconds: number;
}

/** A founder adds the members one after another, writes the records and leaves. */
export async function foundGroup(host: Host, records: number): Promise<Group> {
  const founder = await Device.subscriber(host);
  const space = await founder.found();
  for (let count = 0; count < MEMBERS; count++) {
    const { signer } = await minca.rootFromSeed(minca.generateSeed());
    await founder.node.spaces.assign(space, signer.did, "editor");
  }
  const ids = new Set<string>();
  while (ids.size < records) ids.add((await founder.write(space, "note")).version);
  await founder.untilLevel(space);
  await founder.close();
  return { host, code: founder.code, space, ids };
}

/** Yields one download for each side that can initiate, and closes its device afterwards. */
export async function* downloads({ host, code, space, ids }: Group): AsyncGenerator<Download> {
  const untried = new Set(["app", "host"]);
  while (untried.size > 0) {
    const started = performance.now();
    const device = await Device.recover(host, code, space);
    // A device's key is random, and decides its role.
    const initiator = device.node.sessionDid < host.did ? "app" : "host";
    if (untried.delete(initiator)) {
      await eventually(async () => {
        assert.equal((await device.node.records.list(space, { collection: NOTES })).length, ids.size);
      }, 300_000);
      yield { device, initiator, seconds: (performance.now() - started) / 1_000 };
    }
    await device.close();
  }
}

/** How often each of the group's records has reached `device`, on average. */
export function copies({ space, ids }: Group, device: Device): number {
  return versionsIn(device.traffic(space)).filter(({ id }) => ids.has(id)).length / ids.size;
}
