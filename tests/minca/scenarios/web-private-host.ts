// An operator admits an account to a private host, from what the account home shows.

import { showingPagesOnFailure } from "../support/chromium.ts";
import type { Host } from "../support/host.ts";
import { Home } from "../support/web.ts";

export default (host: Host) =>
  showingPagesOnFailure(async () => {
    const home = await Home.signUp();
    await home.enterHost(host);
    await home.expectStanding("Off", "This host isn't taking new accounts");

    await host.admin("allow", await home.copyId());
    await home.reload();
    await home.expectStanding("Online", "Free");

    const app = await home.openApp();
    await app.createGroup("Book club");
    await app.expectHosted(host);
  });
