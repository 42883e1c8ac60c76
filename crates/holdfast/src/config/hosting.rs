//! Whether the host has subscriptions, and on what terms (part 08).

use std::collections::BTreeSet;

use hosting::description::{LongName, check_name};
use hosting::policy::{OpenToAll, Policy};
use minca_record::did::Did;
use serde::{Deserialize, Serialize};

use super::settings::Config;

const DAY: u64 = 24 * 60 * 60;

/// The table `[hosting]`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct HostingConfig {
    /// Whether accounts can subscribe, and hand over spaces to be carried [default: true if
    /// `listen` is a loopback address and `proxy.addresses` is empty]
    #[arg(
        id = "hosting.enabled",
        long = "hosting-enabled",
        value_name = "BOOLEAN",
        action = clap::ArgAction::Set,
        default_value_t = false,
        hide_default_value = true
    )]
    pub enabled: bool,

    /// What the host is called, for people: at most 80 characters
    #[arg(
        id = "hosting.name",
        long = "hosting-name",
        value_name = "NAME",
        default_value = "Holdfast"
    )]
    pub name: String,

    /// What it costs, for people to read before they subscribe: "$4 a month"
    #[arg(
        id = "hosting.price",
        long = "hosting-price",
        value_name = "TEXT",
        default_value = ""
    )]
    pub price: String,

    /// Address of the page with the terms, for people
    #[arg(
        id = "hosting.terms",
        long = "hosting-terms",
        value_name = "URL",
        default_value = ""
    )]
    pub terms: String,

    /// Whether every subscription counts as paid. Where others can reach the host, only with
    /// `hosting.accounts` [default: true if `hosting.enabled` is unset and defaults to true]
    #[arg(
        id = "hosting.free",
        long = "hosting-free",
        value_name = "BOOLEAN",
        action = clap::ArgAction::Set,
        default_value_t = false,
        hide_default_value = true
    )]
    pub free: bool,

    /// DIDs of the only accounts the host is for, separated by commas [default: none, so all]
    #[arg(
        id = "hosting.accounts",
        long = "hosting-accounts",
        value_name = "DIDS",
        value_delimiter = ','
    )]
    #[serde(default)]
    pub accounts: Vec<String>,

    /// Days that a subscription goes on after what was paid for
    #[arg(
        id = "hosting.grace-days",
        long = "hosting-grace-days",
        value_name = "DAYS",
        default_value_t = 30
    )]
    pub grace_days: u32,

    /// Hosting API calls per minute from one address. More get 429
    #[arg(
        id = "hosting.requests-per-minute",
        long = "hosting-requests-per-minute",
        value_name = "REQUESTS",
        default_value_t = 6000
    )]
    pub requests_per_minute: u32,

    /// Failed calls and unsigned writes per minute from one address. Beyond this it gets 429, except for
    /// valid status reads
    #[arg(
        id = "hosting.failures-per-minute",
        long = "hosting-failures-per-minute",
        value_name = "REQUESTS",
        default_value_t = 120
    )]
    pub failures_per_minute: u32,

    /// Calls with a missing or invalid signature per minute from one address. Beyond this it gets 429,
    /// except for valid status reads
    #[arg(
        id = "hosting.bad-signatures-per-minute",
        long = "hosting-bad-signatures-per-minute",
        value_name = "REQUESTS",
        default_value_t = 20
    )]
    pub bad_signatures_per_minute: u32,

    /// How often an hour a subscription may have its carry space attached or taken away. More get 429
    #[arg(
        id = "hosting.carry-calls-per-hour",
        long = "hosting-carry-calls-per-hour",
        value_name = "REQUESTS",
        default_value_t = 30
    )]
    pub carry_calls_per_hour: u32,

    /// Subscriptions that may be made from one address a day. More get 429
    #[arg(
        id = "hosting.new-subscriptions-per-day",
        long = "hosting-new-subscriptions-per-day",
        value_name = "SUBSCRIPTIONS",
        default_value_t = 30
    )]
    pub new_subscriptions_per_day: u32,
}

impl HostingConfig {
    /// The settings of the hosting API.
    pub fn api(&self) -> api::hosting::Settings {
        api::hosting::Settings {
            name: self.name.clone(),
            price: self.price.clone(),
            terms: self.terms.clone(),
            requests_per_minute: self.requests_per_minute,
            failures_per_minute: self.failures_per_minute,
            bad_signatures_per_minute: self.bad_signatures_per_minute,
            carry_calls_per_hour: self.carry_calls_per_hour,
            new_subscriptions_per_day: self.new_subscriptions_per_day,
        }
    }

    /// Whether any account can subscribe without paying. Allowed on loopback only.
    pub fn is_free_for_all(&self) -> bool {
        self.enabled && self.free && self.accounts.is_empty()
    }
}

/// Why a host can't have subscriptions on these terms.
#[derive(Debug, thiserror::Error)]
pub enum HostingConfigError {
    /// Its name is too long.
    #[error("`hosting.name`: {0}")]
    Name(#[from] LongName),
    /// An account is none.
    #[error("`hosting.accounts`: expected P-256 DIDs (did:key:zDn…), and number {0} is none")]
    Account(usize),
    /// Anybody could have spaces carried for nothing.
    #[error(
        "`hosting.free`: {0}. Name them in `hosting.accounts`, or have the host listen on this \
         machine alone and no proxy in front"
    )]
    Open(#[from] OpenToAll),
}

impl Config {
    /// On what terms the host has subscriptions; `None` where it has none.
    ///
    /// # Errors
    /// [`HostingConfigError`].
    pub fn hosting(&self) -> Result<Option<Policy>, HostingConfigError> {
        let hosting = &self.hosting;
        if !hosting.enabled {
            return Ok(None);
        }
        check_name(&hosting.name)?;
        let accounts = hosting.accounts.iter().enumerate();
        let accounts = accounts.map(|(place, text)| {
            Did::parse(text).map_err(|_| HostingConfigError::Account(place + 1))
        });
        let accounts = accounts.collect::<Result<BTreeSet<_>, _>>()?;
        let named_accounts = Some(accounts).filter(|accounts| !accounts.is_empty());
        let policy = match hosting.free {
            true => Policy::free(named_accounts),
            false => Policy {
                named_accounts,
                grace_seconds: DAY * u64::from(hosting.grace_days),
                ..Policy::paid()
            },
        };
        policy.check(self.others_can_reach())?;
        Ok(Some(policy))
    }

    /// Turns free hosting on for a host that only this machine can reach. An operator who sets
    /// `hosting.enabled` gets a free host only by setting `hosting.free` too.
    pub(super) fn apply_hosting_defaults(&mut self, is_unset: impl Fn(&str) -> bool) {
        if is_unset("hosting.enabled") && !self.others_can_reach() {
            self.hosting.enabled = true;
            self.hosting.free |= is_unset("hosting.free");
        }
    }

    /// Whether anybody outside this machine may come to the host, as far as the settings tell.
    fn others_can_reach(&self) -> bool {
        !self.listen.ip().to_canonical().is_loopback() || !self.proxy.addresses.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCOUNT: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

    fn hosting(change: impl Fn(&mut Config)) -> Result<Option<Policy>, String> {
        let mut config = super::super::load::defaults();
        config.hosting.enabled = true;
        change(&mut config);
        config.hosting().map_err(|error| error.to_string())
    }

    #[test]
    fn a_host_has_subscriptions_only_where_it_is_told_to() {
        assert_eq!(hosting(|config| config.hosting.enabled = false), Ok(None));
        assert_eq!(hosting(|_| {}), Ok(Some(Policy::paid())));
    }

    #[test]
    fn a_free_host_that_others_can_reach_is_for_named_accounts() {
        let free = |listen: &str, proxy: Option<&str>, accounts: &[&str]| {
            hosting(|config| {
                config.hosting.free = true;
                config.listen = listen.parse().unwrap();
                let proxy = proxy.map(|address| address.parse().unwrap());
                config.proxy.addresses = proxy.into_iter().collect();
                config.hosting.accounts = accounts.iter().map(|&did| did.to_owned()).collect();
            })
        };
        let here = "127.0.0.1:4440";
        for alone in [here, "[::1]:4440", "[::ffff:127.0.0.1]:4440"] {
            assert!(free(alone, None, &[]).is_ok(), "{alone}");
        }
        for (listen, proxy) in [
            ("0.0.0.0:4440", None),
            ("[::]:4440", None),
            ("192.0.2.1:4440", None),
            (here, Some("127.0.0.1")),
        ] {
            let error = free(listen, proxy, &[]).unwrap_err();
            assert!(error.starts_with("`hosting.free`: "), "{error}");
            let policy = free(listen, proxy, &[ACCOUNT]).unwrap().unwrap();
            assert!(policy.takes(&ACCOUNT.parse().unwrap()));
        }
    }

    #[test]
    fn what_is_wrong_is_named_and_not_repeated() {
        let accounts = [ACCOUNT.to_owned(), "did:key:secret".to_owned()];
        let error = hosting(|config| config.hosting.accounts = accounts.to_vec()).unwrap_err();
        assert!(error.contains("number 2") && !error.contains("secret"));
        let error = hosting(|config| config.hosting.name = "n".repeat(81)).unwrap_err();
        assert!(error.ends_with("at most 80 characters, got 81"), "{error}");
    }
}
