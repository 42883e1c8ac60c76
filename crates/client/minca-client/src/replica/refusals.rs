//! Remembers which hosts have refused this device for good, and finds the writes that this strands.

use minca_record::content_id::ContentId;
use minca_sync::message::is_system;

use super::Replica;
use crate::storage::local_store::Watermark;

const REFUSAL_TASK: &str = "refused by ";

impl Replica {
    /// Records whether the host at the node URL `url` stores the space, but does not let this
    /// account read it.
    pub(crate) fn set_refused(&self, url: &str, is_refused: bool) {
        let value = u64::from(is_refused);
        let refusal = self.refusal(url);
        if refusal.get() != value {
            refusal.set(value);
            self.store.save_caches();
        }
    }

    /// Returns whether the account is a former member, or the host at one of `urls` has refused
    /// this device for good.
    pub(crate) fn has_lost_access(&self, urls: &[String]) -> bool {
        let account = self.device.account().did();
        self.gatekeeper().history().is_former_member(&account)
            || urls.iter().any(|url| self.refusal(url).get() > 0)
    }

    /// Returns whether the account only reads: by this device's access history, it is no member,
    /// and never was one.
    pub fn is_viewer(&self) -> bool {
        let account = self.device.account().did();
        let mut history = self.gatekeeper().history();
        !history.is_member(&account) && !history.is_former_member(&account)
    }

    /// Returns whether any host has refused this device for good. This needs no list of hosts.
    pub(crate) fn has_refusal(&self) -> bool {
        self.store.has_watermark_starting_with(REFUSAL_TASK)
    }

    /// Returns whether there are hosts, and each has refused this device for good.
    pub(crate) fn is_refused_by_all(&self, urls: &[String]) -> bool {
        !urls.is_empty() && urls.iter().all(|url| self.refusal(url).get() > 0)
    }

    /// Returns this device's versions outside the system collections that no peer has confirmed.
    pub(crate) fn unsent_writes(&self) -> Vec<ContentId> {
        let mut ids = self.store.confirmations().unconfirmed();
        ids.retain(|id| {
            let version = self.store.get(id);
            version.is_some_and(|version| !is_system(version.collection()))
        });
        ids
    }

    /// Counts the unsent writes, unless the user has acknowledged exactly these.
    pub(crate) fn unacknowledged_unsent_writes(&self) -> usize {
        let unsent = self.unsent_writes();
        if self.acknowledgement(&unsent).get() > 0 {
            0
        } else {
            unsent.len()
        }
    }

    /// Records that the user knows about the unsent writes, and returns their number.
    pub(crate) fn acknowledge_unsent_writes(&self) -> usize {
        let unsent = self.unsent_writes();
        self.acknowledgement(&unsent).set(1);
        self.store.save_caches();
        unsent.len()
    }

    fn acknowledgement(&self, writes: &[ContentId]) -> Watermark {
        let digests: Vec<u8> = writes.iter().flat_map(|id| *id.digest()).collect();
        let conditions = ContentId::of(&digests).to_string();
        self.store.watermark("acknowledged writes", conditions)
    }

    fn refusal(&self, url: &str) -> Watermark {
        let address = url.split('#').next().unwrap_or(url);
        self.store
            .watermark(&format!("{REFUSAL_TASK}{address}"), String::new())
    }
}
