// Records what the nodes of this process exchange with a host, and checks that they fall quiet.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually } from "./wait.ts";

/** A sync message, or the event `open` or `close` of a socket. */
export interface Message {
  type: string;
  sums?: Record<string, string>;
  shallow?: boolean;
  missing?: unknown[];
  chunk?: number | "list";
  version?: { id: string };
  versions?: { id: string }[];
}

export interface Entry {
  space: string;
  /** The session DID of the node. */
  device: string;
  direction: "sent" | "received";
  message: Message;
}

/** Everything so far, oldest first. */
export const traffic: Entry[] = [];

/** The types of the sync messages that are lost on their way to the host. */
export const dropSent = new Set<string>();

let hold: { types: string[]; deliveries: (() => void)[] } | undefined;

/** Keeps the host's messages of these types from the nodes, until the returned function is called. */
export function holdReceived(...types: string[]): () => void {
  const deliveries: (() => void)[] = [];
  hold = { types, deliveries };
  return () => {
    hold = undefined;
    for (const deliver of deliveries) deliver();
  };
}

/** The latest socket of each node in each space, by the node's session DID and the space. */
export const sockets = new Map<string, WebSocket>();

/** How long a host gets to react to a hello. */
const REACTION_MS = 1_000;

const HEARTBEAT_MS = 30_000;

globalThis.WebSocket = class extends WebSocket {
  #device = "";

  constructor(...parameters: ConstructorParameters<typeof WebSocket>) {
    super(...parameters);
    this.addEventListener("message", (event) => {
      const message = this.#recordFrame("received", event.data);
      if (!hold?.types.includes(message?.type ?? "")) return;
      event.stopImmediatePropagation();
      hold.deliveries.push(() => this.dispatchEvent(new MessageEvent("message", { data: event.data })));
    });
    this.addEventListener("close", () => this.#record("received", { type: "close" }));
  }

  override send(data: Parameters<WebSocket["send"]>[0]): void {
    // Only the handshake names the device.
    if (typeof data === "string" && !this.#device) {
      this.#device = JSON.parse(data).did ?? "";
      this.#record("sent", { type: "open" });
    }
    const message = this.#recordFrame("sent", data);
    if (!dropSent.has(message?.type ?? "")) super.send(data);
  }

  #recordFrame(direction: Entry["direction"], data: unknown): Message | undefined {
    if (!(data instanceof ArrayBuffer || data instanceof Uint8Array)) return;
    const envelope = JSON.parse(new TextDecoder().decode(data));
    if (envelope.type !== "sync") return;
    this.#record(direction, envelope.payload);
    return envelope.payload;
  }

  #record(direction: Entry["direction"], message: Message): void {
    // A mailbox's socket names no space.
    const space = new URL(this.url).searchParams.get("space");
    if (!space) return;
    traffic.push({ space, device: this.#device, direction, message });
    if (direction === "sent") sockets.set(`${this.#device} ${space}`, this);
  }
};

// A node compares its sums with the host's at each heartbeat. Keeping those timers lets a scenario
// run them at once, instead of waiting half a minute for each.
const heartbeats = new Map<unknown, () => void>();
const { setInterval, clearInterval } = globalThis;
Object.assign(globalThis, {
  setInterval(callback: () => void, period?: number, ...rest: []) {
    const timer = setInterval(callback, period, ...rest);
    if (period === HEARTBEAT_MS) heartbeats.set(timer, callback);
    return timer;
  },
  clearInterval(timer: NodeJS.Timeout) {
    heartbeats.delete(timer);
    clearInterval(timer);
  },
});

function describe({ space, device, direction, message }: Entry): string {
  return `space ${space.slice(-4)}, device ${device.slice(-4)}: ${direction} ${message.type}`;
}

export function recentTraffic(): string {
  return traffic.slice(-30).map(describe).join("\n");
}

/** Asserts that the nodes say hello during `action`, and that nothing else happens on any socket. */
export async function assertOnlyHellos(action: () => Promise<void>): Promise<void> {
  const start = traffic.length;
  await action();
  const entries = traffic.slice(start);
  assert.deepEqual(entries.filter((entry) => entry.message.type !== "hello").map(describe), []);
  assert.ok(entries.length > 0, "no node said hello");

  // Two peers that answer each other's hellos for ever are not quiet either.
  for (const [sender, hellos] of Map.groupBy(entries, describe)) assert.ok(hellos.length <= 3, sender);
}

/** Makes every node compare its sums with the host's now. */
export async function beat(): Promise<void> {
  for (const heartbeat of heartbeats.values()) heartbeat();
  await sleep(REACTION_MS);
}

/** Waits for a heartbeat that finds no difference, and asserts that the next one finds none either. */
export async function untilQuiet(): Promise<void> {
  await eventually(() => assertOnlyHellos(beat));
  await assertOnlyHellos(beat);
}

/** The versions in the entries, including repeated ones. */
export function versionsIn(entries: Entry[]): { id: string }[] {
  return entries.flatMap(({ message }) => message.versions ?? message.version ?? []);
}
