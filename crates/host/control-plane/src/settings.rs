//! The settings of the hosting API, the pages and the mails.

use billing::policy::Policy;
use billing::shared_policy::SharedPolicy;

/// The host's public description and rate limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The display name.
    pub name: String,
    /// The host's public origin without a trailing slash, for links; empty if it is not configured.
    pub url: String,
    /// The price text that the host advertises. If this is empty, the host advertises its
    /// configured price per GB instead, if it has one.
    pub price: String,
    /// The URL of the terms of service; empty to omit it.
    pub terms: String,
    /// The email address at which users reach the operator; empty to omit it.
    pub contact: String,
    /// The URL of the privacy policy; empty to omit it.
    pub privacy: String,
    /// The limit on all requests, per address and process.
    pub requests_per_minute: u32,
    /// The limit on failed requests and unsigned writes, per address and process.
    pub failures_per_minute: u32,
    /// The limit on requests with a missing or invalid signature, per address and process.
    pub bad_signatures_per_minute: u32,
    /// The limit on attach and detach requests per subscription, across all processes.
    pub carry_calls_per_hour: u32,
    /// The limit on new subscriptions per address, across all processes.
    pub new_subscriptions_per_day: u32,
}

impl Settings {
    /// The operator's text for the price, if there is one. It is held back for as long as the price
    /// in the same settings, `own`, is not `in_force`.
    pub(crate) fn price_text(&self, in_force: &SharedPolicy, own: &Policy) -> Option<&str> {
        Some(&*self.price).filter(|text| !text.is_empty() && in_force.is_offered(own))
    }
}
