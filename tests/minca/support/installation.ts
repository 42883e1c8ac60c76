// Resolves `@minca/*` in the installation that MINCA_DIR names, unless there is a real network.

import { existsSync } from "node:fs";
import { registerHooks } from "node:module";
import { networkInterfaces } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";

const folder = resolve(process.env.MINCA_DIR ?? "");

/** The `minca` command. */
export const MINCA = join(folder, "node_modules/.bin/minca");

if (!process.env.MINCA_DIR || !existsSync(MINCA)) {
  throw new Error("set MINCA_DIR to a folder in which npm has installed @minca/core, @minca/storage and @minca/cli");
}

const addresses = Object.values(networkInterfaces()).flat();
if (addresses.some((address) => !address?.internal)) {
  throw new Error("Minca's defaults name public servers: run this through tests/minca/isolate");
}

const parentURL = pathToFileURL(join(folder, "package.json")).href;
registerHooks({
  resolve: (specifier, context, next) =>
    next(specifier, specifier.startsWith("@minca/") ? { ...context, parentURL } : context),
});
