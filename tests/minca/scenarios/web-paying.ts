// In the account home, a subscriber pays by card, and the host then keeps a group of the web app.

import { showingPagesOnFailure } from "../support/chromium.ts";
import type { Host } from "../support/host.ts";
import { Home } from "../support/web.ts";

export default (host: Host) =>
  showingPagesOnFailure(async () => {
    const home = await Home.signUp();
    await home.enterHost(host);
    await home.pay(25);
    await home.expectStanding("Online", /^\$(25\.00|24\.99) left/);

    const app = await home.openApp();
    await app.createGroup("Book club");
    await app.expectHosted(host);
  });
