// In the web app, a subscriber shares a photo with an invited guest, and recovers it on a new device.

import assert from "node:assert/strict";
import { showingPagesOnFailure } from "../support/chromium.ts";
import type { Host } from "../support/host.ts";
import { Home } from "../support/web.ts";

export default (host: Host) =>
  showingPagesOnFailure(async () => {
    const laptop = await Home.signUp();
    await laptop.enterHost(host);
    await laptop.expectStanding("Online", "Free");
    const founder = await laptop.openApp();
    await founder.createGroup("Book club");
    await founder.expectHosted(host);
    const link = await founder.invite();
    assert.ok(decodeURIComponent(link).includes(new URL(host.url).host), `the host does not keep the invite: ${link}`);
    await founder.openChat();
    const photo = await founder.takePhoto();
    await founder.say("This month's cover", photo);
    await founder.expectPhoto(photo);

    // Without WebRTC, all that the guest sees has come from the host.
    const tablet = await Home.signUp({ webrtc: false });
    const guest = await tablet.openApp();
    await guest.join(link);
    await guest.openChat();
    await guest.expectMessage("This month's cover");
    await guest.expectPhoto(photo);
    await guest.say("I have read it");
    await founder.expectMessage("I have read it");
    await tablet.close();
    await laptop.close();

    const phone = await Home.recover(laptop.code);
    await phone.enterHost(host);
    await phone.expectStanding("Online", "Free");
    const recovered = await phone.openApp();
    await recovered.openGroup("Book club");
    await recovered.openChat();
    await recovered.expectMessage("This month's cover");
    await recovered.expectMessage("I have read it");
    await recovered.expectPhoto(photo);
  });
