//! [`Components`], which creates the parts of one client and gives each the parts that it needs.
//!
//! Locks are taken in this order. Only the first two are held while a task waits.
//!
//! 1. The account's lock, for calls that change subscriptions or sync the registry.
//! 2. A space's `Claim`, because a host accepts one connection per device and space.
//! 3. The background task's driver.
//! 4. The replica of a user's space, then the registry, then a carry space.

use std::fmt;
use std::sync::Arc;

use crate::account::{AddressBook, Spaces, mirror_registry};
use crate::api::membership::{Invites, Joining, Reductions};
use crate::folder::MemberFolder;
use crate::network::connection::working_addresses;
use crate::sync::account::{AccountSync, Departures, Links};
use crate::sync::driver::{Background, Syncer};
use crate::sync::sessions::{HostWarnings, Transfers};
use crate::sync::space::SingleSync;

/// The parts behind a client's clones and handles. Only the public types use this.
pub(crate) struct Components {
    pub(crate) invites: Invites,
    pub(crate) joining: Joining,
    pub(crate) reductions: Reductions,
    pub(crate) background: Background,
    pub(crate) syncer: Syncer,
    pub(crate) account: Arc<AccountSync>,
    pub(crate) single: Arc<SingleSync>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) addresses: AddressBook,
    pub(crate) spaces: Arc<Spaces>,
}

impl Components {
    pub(crate) fn new(folder: MemberFolder) -> Components {
        if let Some(file) = folder.address_cache() {
            working_addresses::load(&file);
        }
        let spaces = Arc::new(Spaces::new(folder));
        mirror_registry(&spaces);
        let addresses = AddressBook::new(spaces.clone());
        let warnings = HostWarnings::new(spaces.clone(), addresses.clone());
        let transfers = Arc::new(Transfers::new(spaces.clone(), warnings));
        let single = Arc::new(SingleSync::new(spaces.clone(), transfers.clone()));
        let departures = Departures::new(spaces.clone(), transfers.clone(), single.clone());
        let links = Links::new(spaces.clone(), addresses.clone(), transfers.clone());
        let account = Arc::new(AccountSync::new(
            spaces.clone(),
            addresses.clone(),
            transfers.clone(),
            departures.clone(),
            links.clone(),
        ));
        let syncer = Syncer::new(spaces.clone(), single.clone(), account.clone());
        Components {
            invites: Invites::new(spaces.clone(), addresses.clone(), links, syncer.clone()),
            joining: Joining::new(spaces.clone(), addresses.clone(), syncer.clone()),
            reductions: Reductions::new(
                spaces.clone(),
                transfers.clone(),
                departures,
                account.clone(),
            ),
            background: Background::new(spaces.clone(), transfers.clone(), account.clone()),
            syncer,
            account,
            single,
            transfers,
            addresses,
            spaces,
        }
    }
}

impl Drop for Components {
    fn drop(&mut self) {
        self.background.stop();
        // The app may have changed a key or added a mirror through the folder.
        if !std::thread::panicking() {
            mirror_registry(&self.spaces);
        }
    }
}

impl fmt::Debug for Components {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Components").finish_non_exhaustive()
    }
}
