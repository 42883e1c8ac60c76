// Watches the current directory as VS Code does. For each name in the input, it prints how many
// times that file was reported as created or updated.

import { basename } from "node:path";
import { createInterface } from "node:readline";
import watcher from "@parcel/watcher";

const names = [];
const subscription = await watcher.subscribe(process.cwd(), (error, events) => {
  if (error) throw error;
  const arrivals = events.filter((event) => event.type !== "delete");
  names.push(...arrivals.map((event) => basename(event.path)));
});
for await (const line of createInterface({ input: process.stdin })) {
  console.log(names.filter((name) => name === line).length);
}
await subscription.unsubscribe();
