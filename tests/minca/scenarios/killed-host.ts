// The host is killed during writes. It keeps what it confirmed, and the devices return by themselves.

import { Device, settle } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  const writer = await Device.subscriber(host);
  const space = await writer.found();
  const reader = await Device.guest(host);
  await reader.join(await writer.invite(space));
  const leaver = await Device.guest(host);
  await leaver.join(await writer.invite(space));
  await settle(space, writer, reader, leaver);
  await reader.close();
  await writer.close();

  // Only the host has this one.
  const texts = ["confirmed"];
  await leaver.write(space, "confirmed");
  await leaver.untilLevel(space);
  await leaver.close();
  await host.kill();
  await host.start();

  const devices = [await writer.reopen(space), await reader.reopen(space)];
  for (const device of devices) await device.expectNotes(space, texts);
  let killed: Promise<void> | undefined;
  for (let index = 0; index < 60; index++) {
    if (index === 20) killed = host.kill();
    if (index === 50) await killed;
    texts.push(`note ${index}`);
    await devices[0].write(space, `note ${index}`);
  }
  await host.start();
  await devices[1].expectNotes(space, texts);
  await settle(space, ...devices);
}
