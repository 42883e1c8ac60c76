// The part of Minca's library that the scenarios call. With this, the type check needs no installation.

declare module "@minca/core" {
  /** A value that the scenarios only pass back to the library. */
  type Opaque<Name> = { readonly opaque: Name };

  export type Stores = (path: string) => Promise<{ putVersion(version: object): Promise<void> }>;
  export type Body = Record<string, unknown>;
  export type FileRef = { hash: string; size: number };
  export type Link = { rel: string; to: string };

  export interface Options {
    stores?: Stores;
    network?: { hosts?: string[]; nodes?: string[] };
    cache?: { collections: string[] };
    shallow?: boolean;
  }

  export interface Item {
    key: string;
    version: string;
    root: string | null;
    body: Body | null;
  }

  export interface Definition {
    name: string;
    schema: { type: "object"; properties?: Record<string, { type: string }> };
    rules?: { onePer: string[] };
    contract?: { check: { that: string; else: string }[]; line: { once: string[] } };
  }

  export interface Subscription {
    status: { subscription: string; state: string; carrying: boolean; balance?: number } | null;
    error?: string;
  }

  export type Payment = { amount: string; method: "checkout" };

  export interface Node {
    did: string;
    sessionDid: string;
    close(): Promise<void>;
    account: { space(): Promise<string> };
    collections: { define(space: string, definition: Definition): Promise<unknown> };
    hosting: {
      use(url: string): Promise<Subscription>;
      list(): Promise<Subscription[]>;
      stop(url: string): Promise<void>;
      pay(url: string, payment: Payment): Promise<{ checkout: string }>;
      space(space: string): Promise<Subscription[]>;
      payForSpace(space: string, url: string, payment: Payment): Promise<{ checkout: string }>;
    };
    records: {
      put(space: string, collection: string, body: Body, options?: { key: string }): Promise<Item>;
      update(space: string, key: string, body: Body): Promise<Item>;
      delete(space: string, key: string): Promise<void>;
      get(space: string, key: string): Promise<Item | null>;
      list(space: string, options?: { collection: string }): Promise<Item[]>;
      onePerKey(space: string, collection: string, body: Body): Promise<string>;
      history(space: string, key: string): Promise<Item[]>;
      query(space: string, query: { collection: string }): Promise<{ records: Item[]; complete: boolean }>;
      contracts(space: string, key: string): Promise<{ passes: boolean | null } | null>;
      addFile(space: string, bytes: Uint8Array, about: { mime: string; name?: string }): Promise<FileRef>;
      readFile(space: string, file: FileRef): Promise<Uint8Array>;
    };
    spaces: {
      create(space: { name: string; visibility: "private" | "public" }): Promise<{ id: string }>;
      list(): Promise<{ id: string }[]>;
      get(space: string): Promise<{ writable: boolean } | null>;
      hold(space: string): Promise<unknown>;
      invite(space: string, options?: { role?: string; write?: boolean; short?: boolean }): Promise<string>;
      join(invite: string): Promise<{ id: string }>;
      assign(space: string, account: string, role: string): Promise<void>;
      removeMember(space: string, account: string): Promise<void>;
      send(space: string, message: unknown): Promise<void>;
      changeKey(space: string): Promise<void>;
      reached(space: string, peer: string, waitMs: number): Promise<boolean>;
      access(space: string): Promise<{
        members: { did: string }[];
        keepers: { did: string }[];
        key: { changes: number; held: boolean } | null;
      }>;
      status(space: string): Promise<{
        holds: "all" | string[];
        pending: number;
        rejected: number;
      }>;
    };
  }

  /** The roles of a space with editors, as fields of `spaces.create`. */
  export const team: object;

  export function createNode(
    options: Options & { signer: Opaque<"signer">; accountKey: Uint8Array; contactKey: Uint8Array },
  ): Promise<Node>;
  export function generateSeed(): Uint8Array;
  export function seedToRecoveryCode(seed: Uint8Array): string;
  export function recoveryCodeToSeed(code: string): Uint8Array;
  export function rootFromSeed(seed: Uint8Array): Promise<{ signer: Opaque<"signer"> & { did: string } }>;
  export function deriveAccountKey(seed: Uint8Array): Promise<Uint8Array>;
  export function deriveContactKeyBytes(seed: Uint8Array): Promise<Uint8Array>;
  export function lineKey(account: string, collection: string): Promise<string>;
  export function parseSpaceInvite(invite: string): { space: object };
}

declare module "@minca/storage/memory" {
  export function memoryStores(): import("@minca/core").Stores;
}
