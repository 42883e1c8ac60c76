// What a user does and sees in the account home and in the web app.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join, relative, sep } from "node:path";
import { buffer } from "node:stream/consumers";
import type { FrameLocator, Locator, Page } from "playwright-core";
import { APP, HOME, newProfile } from "./chromium.ts";
import type { Host } from "./host.ts";

const PASSWORD = "seven herons cross the bay";

type Area = Page | FrameLocator | Locator;

function click(area: Area, name: string | RegExp): Promise<void> {
  return area.getByRole("button", { name, exact: true }).first().click();
}

function shows(area: Area, text: string | RegExp): Promise<void> {
  return area.getByText(text, { exact: true }).first().waitFor();
}

function clipboard(page: Page): Promise<string> {
  return page.evaluate(() => navigator.clipboard.readText());
}

/** No test can operate the browser's folder dialog, so the page gets a copy of `folder` in its private file system. */
function offerFolder(page: Page, folder: string): Promise<void> {
  const files = readdirSync(folder, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name))
    .map((path) => ({ names: relative(folder, path).split(sep), base64: readFileSync(path, "base64") }));

  return page.evaluate(async (files) => {
    const copy = await (await navigator.storage.getDirectory()).getDirectoryHandle("pod", { create: true });
    for (const { names, base64 } of files) {
      let parent = copy;
      for (const name of names.slice(0, -1)) parent = await parent.getDirectoryHandle(name, { create: true });
      const file = await parent.getFileHandle(names[names.length - 1], { create: true });
      const writer = await file.createWritable();
      await writer.write(Uint8Array.fromBase64(base64));
      await writer.close();
    }
    Object.assign(globalThis, { showDirectoryPicker: async () => copy });
  }, files);
}

/** The account home, in a browser profile of its own. */
export class Home {
  readonly #page: Page;
  /** The recovery code. */
  readonly code: string;

  private constructor(page: Page, code: string) {
    this.#page = page;
    this.code = code;
  }

  /** An app learns of its account's host only from the open home, so it needs `webrtc` for that. */
  static async signUp({ webrtc = true } = {}): Promise<Home> {
    const page = await (await newProfile({ webrtc })).newPage();
    await page.goto(HOME);
    await click(page, /^Create an account/);
    await click(page, "Continue without a username");

    const code = await page.locator("pre").innerText();
    await page.getByRole("checkbox").check();
    await click(page, "Continue");
    return new Home(page, code).#choosePassword();
  }

  static async recover(code: string): Promise<Home> {
    const page = await (await newProfile({ webrtc: true })).newPage();
    await page.goto(HOME);
    await click(page, /^I already have one/);
    await click(page, /^Use your recovery code/);
    await page.getByLabel("Recovery code").fill(code);
    await click(page, "Continue");
    return new Home(page, code).#choosePassword();
  }

  /** Opens a copy of a data folder with *Open your pod*. */
  static async openFolder(folder: string, code: string): Promise<Home> {
    const page = await (await newProfile({ webrtc: true })).newPage();
    await page.goto(HOME);
    await offerFolder(page, folder);
    await click(page, /^I already have one/);
    await click(page, /^Open your pod/);
    await page.getByRole("textbox", { name: "Recovery code" }).fill(code);
    await click(page, "Continue");
    return new Home(page, code).#choosePassword();
  }

  async #choosePassword(): Promise<Home> {
    await click(this.#page, /^Password/);
    await this.#page.getByLabel("New password").fill(PASSWORD);
    await this.#page.getByLabel("Confirm password").fill(PASSWORD);
    await click(this.#page, "Use this password");
    await this.#page.getByRole("tab", { name: "Data" }).click();
    return this;
  }

  async enterHost(host: Host): Promise<void> {
    await click(this.#page, "Turn on");
    await this.#page.getByLabel("A host's address").fill(host.url);
    await click(this.#page, "Continue");
  }

  /** Waits until the host's row has this label and this line. */
  async expectStanding(label: string, line: string | RegExp): Promise<void> {
    const row = this.#page.locator("#hosting");
    await shows(row, label);
    await shows(row, line);
  }

  /** Waits until *Your copies* says that the host is online. */
  expectCopyAt(host: Host): Promise<void> {
    return shows(this.#page.getByRole("listitem").filter({ hasText: new URL(host.url).host }), "online now");
  }

  /** Pays in the dialog that a paid host opens, and on the checkout page of Stripe's stand-in. */
  async pay(dollars: 5 | 10 | 25): Promise<void> {
    await click(this.#page, `$${dollars}`);
    const [checkout] = await Promise.all([this.#page.waitForEvent("popup"), click(this.#page, `Add $${dollars}`)]);
    await shows(checkout, `Total: ${dollars * 100} cents`);
    await click(checkout, "Pay now");
    await shows(checkout, new RegExp(`Your payment of \\$${dollars}\\.00`));
    await checkout.close();

    await shows(this.#page, "Payment received");
    await click(this.#page, "Done");
  }

  /** Returns what *Copy ID* in the account menu copies. */
  async copyId(): Promise<string> {
    await click(this.#page, /^Account: /);
    await click(this.#page, "Copy ID");
    await shows(this.#page, "Copied");
    return clipboard(this.#page);
  }

  async reload(): Promise<void> {
    await this.#page.reload();
  }

  /** Opens the app in another tab, and lets it use the account. */
  async openApp(): Promise<App> {
    const page = await this.#page.context().newPage();
    await page.goto(APP);
    await click(page, "Skip");
    // Each build has its own default home.
    await click(page, "Use your own home");
    await page.getByLabel("home’s address").fill(HOME);
    const [consent] = await Promise.all([page.waitForEvent("popup"), click(page, "Continue")]);

    await click(consent, /Signed in$/);
    await consent.getByLabel("Password", { exact: true }).fill(PASSWORD);
    await click(consent, "Confirm");
    await click(consent, "Allow");
    await page.getByRole("link", { name: "Groups" }).waitFor();
    return new App(page);
  }

  /** Closes the home and its app for good. */
  close(): Promise<void> {
    return this.#page.context().close();
  }
}

/** The web app. Most methods act on the group that is open. */
export class App {
  readonly #page: Page;
  readonly #chat: FrameLocator;

  constructor(page: Page) {
    this.#page = page;
    this.#chat = page.getByRole("region", { name: "Chat" }).frameLocator("iframe");
  }

  /** Creates a private group, and opens its chat. */
  async createGroup(name: string): Promise<void> {
    await click(this.#page, "New group");
    await this.#page.getByLabel("Group name").fill(name);
    await click(this.#page, "Next");
    await click(this.#page, "Next");
    await click(this.#page, "Create group");
    await click(this.#page.getByRole("dialog", { name: `Add people to ${name}` }), "Close");
    await shows(this.#chat, "No messages yet");
  }

  async openGroup(name: string): Promise<void> {
    await click(this.#page, new RegExp(`^${name}`));
  }

  /** Waits until the group's network page lists the host. The home's "Online" does not prove that. */
  async expectHosted(host: Host): Promise<void> {
    await this.#page.goto(this.#page.url().replace(/(\/spaces\/\w+)[^?]*/, "$1/network"));
    const peers = this.#page.getByRole("region", { name: "In this space" }).getByRole("listitem");
    await peers.filter({ hasText: new URL(host.url).host }).filter({ hasText: "Carrier" }).waitFor();
  }

  /** Returns a new invite link. */
  async invite(): Promise<string> {
    await click(this.#page, "Overview");
    await click(this.#page, "Invite");
    await click(this.#page, "Create link");
    const dialog = this.#page.getByRole("dialog");
    await click(dialog, "Create link");
    const link = await dialog.locator("pre").innerText();
    await click(dialog, "Done");
    return link;
  }

  async join(link: string): Promise<void> {
    await this.#page.goto(link);
    await click(this.#page, "Join this space");
  }

  openChat(): Promise<void> {
    return click(this.#page, "Chat");
  }

  async say(text: string, photo?: Photo): Promise<void> {
    await this.#chat.getByRole("textbox", { name: "Message" }).fill(text);
    if (photo) {
      await this.#chat.locator("input[type=file]").setInputFiles(photo);
      await shows(this.#chat, photo.name);
    }
    await click(this.#chat, "Send");
    await this.expectMessage(text);
  }

  expectMessage(text: string): Promise<void> {
    return shows(this.#chat, text);
  }

  /** Returns a picture of noise, which compresses badly. It is small enough that the app sends it unchanged. */
  async takePhoto(): Promise<Photo> {
    const url = await this.#page.evaluate(() => {
      const canvas = Object.assign(document.createElement("canvas"), { width: 800, height: 600 });
      const noise = new ImageData(canvas.width, canvas.height);
      noise.data.set(noise.data.map(() => Math.random() * 256));
      canvas.getContext("2d")?.putImageData(noise, 0, 0);
      return canvas.toDataURL("image/jpeg");
    });
    return { name: "photo.jpg", mimeType: "image/jpeg", buffer: Buffer.from(url.split(",")[1], "base64") };
  }

  /** Opens the photo's thumbnail in the chat, and compares the download. */
  async expectPhoto(photo: Photo): Promise<void> {
    await this.#chat.getByRole("img", { name: photo.name }).click();
    const [download] = await Promise.all([this.#page.waitForEvent("download"), click(this.#chat, "Download")]);
    assert.ok((await buffer(await download.createReadStream())).equals(photo.buffer), "the photo differs");
    await click(this.#chat, "Close");
  }
}

interface Photo {
  name: string;
  mimeType: string;
  buffer: Buffer;
}
