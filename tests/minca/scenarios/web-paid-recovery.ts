// A subscriber of a paid host recovers through a data folder, so that the home needs no typed address.

import { showingPagesOnFailure } from "../support/chromium.ts";
import type { Host } from "../support/host.ts";
import { Member } from "../support/programs.ts";
import { Home } from "../support/web.ts";

const BALANCE = /^\$(25\.00|24\.99) left/;

export default (host: Host) =>
  showingPagesOnFailure(async () => {
    const laptop = await Home.signUp();
    await laptop.enterHost(host);
    await laptop.pay(25);
    await laptop.expectStanding("Online", BALANCE);
    const app = await laptop.openApp();
    await app.createGroup("Book club");
    await app.say("See you on Monday");
    await app.expectHosted(host);
    await laptop.close();

    const member = new Member();
    await member.recover(host.url, laptop.code);
    const recovered = await Home.openFolder(member.folder, laptop.code);
    // The home lists the hosts only once, before it has read the folder.
    await recovered.expectCopyAt(host);
    await recovered.reload();
    await recovered.expectStanding("Online", BALANCE);
    const recoveredApp = await recovered.openApp();
    await recoveredApp.openGroup("Book club");
    await recoveredApp.openChat();
    await recoveredApp.expectMessage("See you on Monday");
  });
