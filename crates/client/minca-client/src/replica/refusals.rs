//! Remembers which hosts have refused this device for good.

use super::Replica;
use crate::storage::local_store::Watermark;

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

    fn refusal(&self, url: &str) -> Watermark {
        let address = url.split('#').next().unwrap_or(url);
        self.store
            .watermark(&format!("refused by {address}"), String::new())
    }
}
