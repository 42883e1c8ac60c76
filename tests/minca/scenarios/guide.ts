// The code of the TypeScript guide runs, and its record reaches another device.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { stripTypeScriptTypes } from "node:module";
import { seedToRecoveryCode } from "@minca/core";
import { Device } from "../support/device.ts";
import type { Host } from "../support/host.ts";

export default async function (host: Host): Promise<void> {
  const guide = readFileSync(new URL("../../../docs/build/typescript.md", import.meta.url), "utf8");
  const snippet = /```typescript\n(.*?)```/s.exec(guide)?.[1];
  assert.ok(snippet, "the guide has no code");
  const code = `${snippet.replace("http://127.0.0.1:4440", host.url)}\nexport { seed, list, item };`;
  const { seed, list, item } = await import(`data:text/javascript,${encodeURIComponent(stripTypeScriptTypes(code))}`);

  const phone = await Device.recover(host, seedToRecoveryCode(seed), list.id);
  await phone.expectBody(list.id, item.key, { text: "Buy milk" });

  const browser = /`(\w+)\('todo'\)` from\s+`(.+?)`/.exec(guide);
  assert.ok(browser, "the guide names no store for browsers");
  assert.equal(typeof (await import(browser[2]))[browser[1]], "function");
}
