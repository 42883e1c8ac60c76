// A recovered app makes a new key for a typed paid host, and leaves the paid subscription. Support repairs that.
// If the subscription no longer becomes `left`, the support guide can drop those steps.

import assert from "node:assert/strict";
import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";
import { eventually } from "../support/wait.ts";

/** Returns the ids of the subscriptions in a state. */
async function inState(host: Host, state: string): Promise<string[]> {
  const lines = (await host.admin("subscriptions", "--state", state, "--json")).split("\n").filter(Boolean);
  return lines.map((line) => JSON.parse(line).id);
}

/** Enters the host's address. The spaces arrive before the first status, as they sometimes do in the home. */
async function enterHost(device: Device, space: string): Promise<void> {
  const { fetch } = globalThis;
  globalThis.fetch = async (input, options) => {
    if (String(input).includes("/host/subscriptions/")) {
      globalThis.fetch = fetch;
      await eventually(async () => assert.ok(await device.node.spaces.get(space)));
      await device.node.spaces.hold(space);
      await device.untilLevel(space);
    }
    return fetch(input, options);
  };
  await device.node.hosting.use(device.host.url);
}

export default async function (host: Host): Promise<void> {
  const lost = await Device.guest(host);
  const space = await lost.found();
  const paid = (await lost.node.hosting.use(host.url)).status?.subscription ?? "";
  await host.pay((await lost.node.hosting.pay(host.url, { amount: "25", method: "checkout" })).checkout);
  await eventually(async () => assert.ok((await lost.node.hosting.list())[0].status?.carrying));
  await lost.write(space, "paid for");
  await settle(space, lost);
  await lost.close();

  let phone = await Device.withCode(host, lost.code);
  await enterHost(phone, space);
  await eventually(async () => assert.deepEqual(await inState(host, "left"), [paid]));
  assert.equal((await phone.node.hosting.list())[0].status?.state, "none");

  // The user opens the checkout page without paying, which shows the new key to support.
  await phone.node.hosting.pay(host.url, { amount: "5", method: "checkout" });
  const [unused] = await inState(host, "unused");
  await host.admin("credit", unused, "0.10");
  await phone.close();
  phone = await phone.reopen(space);
  await eventually(async () => assert.ok((await phone.node.hosting.list())[0].status?.carrying));
  const found = await host.admin("search", phone.node.did);
  assert.ok(found.includes(paid) && found.includes(unused), found);
  await host.admin("credit", unused, "24.99");
  await host.admin("credit", paid, "-24.99");

  const [{ status }] = await phone.node.hosting.list();
  assert.deepEqual([status?.state, Math.round((status?.balance ?? 0) / 1_000_000)], ["active", 25]);
  await settle(space, phone);
  await phone.close();
  const tablet = await Device.recover(host, lost.code, space);
  await tablet.expectNotes(space, ["paid for"]);
}
