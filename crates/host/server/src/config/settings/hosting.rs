//! The table `[hosting]`: subscriptions and their terms (part 08).

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::Uri;
use billing::policy::{DEFAULT_QUOTA_BYTES, MissingAllowlistError, Policy};
use minca_hosting::description::{NameTooLongError, check_name};
use minca_record::did::Did;

use super::Config;

/// The default of `hosting.new-subscriptions-per-day` where a subscription costs nothing.
const FREE_TIER_SIGN_UPS_PER_DAY: u32 = 5;

// Rate limits that no honest client reaches. `control_plane::settings::Settings` describes them.
const FAILURES_PER_MINUTE: u32 = 120;
const BAD_SIGNATURES_PER_MINUTE: u32 = 20;
const CARRY_CALLS_PER_HOUR: u32 = 30;

table! {
    /// Subscription terms and the rate limits of the hosting API.
    #[derive(Eq)]
    HostingConfig in "hosting." {
        /// Serve the hosting API, through which accounts subscribe and have their spaces hosted
        /// [default: true with `tls.domain`, or if `listen` is a loopback address or
        /// `hosting.local-only` is set, and `proxy.addresses` is empty]
        #[arg(
            value_name = "BOOL",
            default_value = "false",
            action = clap::ArgAction::Set,
            hide_default_value = true
        )]
        pub enabled: bool,

        /// The host's display name in apps, at most 80 characters
        #[arg(value_name = "NAME", default_value = "Holdfast")]
        pub name: String,

        /// The host's public address, such as https://host.example. Payment pages and emails link
        /// to it [default: that of `tls.domain`, if it is set]
        #[arg(value_name = "URL", value_parser = origin)]
        pub url: Option<String>,

        /// The price in words for the public page, such as "$4 a month". The reference app ignores
        /// it if there is a price per GB [default: `billing.price-per-gb` in words, if that is set]
        #[arg(value_name = "TEXT", default_value = "", hide_default_value = true)]
        pub price: String,

        /// URL of the terms of service, which the public page and each checkout link to. The
        /// reference app does not show it [default: none]
        #[arg(value_name = "URL", default_value = "", hide_default_value = true)]
        pub terms: String,

        /// URL of the privacy policy, which the public page and emails link to [default: none]
        #[arg(value_name = "URL", value_parser = web_address)]
        pub privacy: Option<String>,

        /// The email address at which users reach you, which the public page and emails show
        /// [default: none]
        #[arg(value_name = "ADDRESS", value_parser = email_address)]
        pub contact: Option<String>,

        /// Treat every subscription as paid. Requires `hosting.approval` or `hosting.accounts` if
        /// other machines can reach the host [default: true if `hosting.enabled` is unset and
        /// defaults to true, and no price is set]
        #[arg(
            value_name = "BOOL",
            default_value = "false",
            action = clap::ArgAction::Set,
            hide_default_value = true
        )]
        pub free: bool,

        /// Make the host private: an account that asks to subscribe waits until an operator admits
        /// it in the console or with `holdfast admin allow` [default: true if `tls.domain` makes
        /// the host free]
        #[arg(value_name = "BOOL", default_value = "false", hide_default_value = true, action = clap::ArgAction::Set)]
        pub approval: bool,

        /// DIDs of accounts that may subscribe without approval, separated by commas. Setting this
        /// makes the host private, like `hosting.approval` [default: none]
        #[arg(value_name = "DIDS", value_delimiter = ',')]
        pub accounts: Vec<String>,

        /// Declare that only this machine can reach `listen`, as in a container whose port is
        /// published on 127.0.0.1. Hosting then defaults to free for any account. This does not
        /// restrict access
        #[arg(value_name = "BOOL", default_value = "false", action = clap::ArgAction::Set)]
        pub local_only: bool,

        /// How long a subscription stays in service after its paid period ends
        #[arg(
            value_name = "DURATION",
            default_value = "30d",
            value_parser = units::seconds(1..=3_650 * units::DAY)
        )]
        pub grace_period: Duration,

        /// Days for which data is kept after its hosting has ended, for whatever reason
        #[arg(value_name = "DAYS", default_value = "30", value_parser = units::days(1..=3_650))]
        pub retention_days: u32,

        /// Pause between billing rounds, which measure the spaces that have changed and apply
        /// charges and quotas
        #[arg(
            value_name = "DURATION",
            default_value = "1m",
            value_parser = units::seconds(1..=3_600)
        )]
        pub review_interval: Duration,

        /// Rate limit on hosting API requests per client address. Further ones get HTTP 429
        #[arg(value_name = "COUNT", default_value = "6000", value_parser = units::positive())]
        pub requests_per_minute: u32,

        /// Rate limit on new subscriptions per client address. Further ones get HTTP 429 [default:
        /// 300, or 5 if `free-tier.enabled` is set]
        #[arg(
            value_name = "COUNT",
            default_value = "300",
            value_parser = units::positive(),
            hide_default_value = true
        )]
        pub new_subscriptions_per_day: u32,
    }
}

impl HostingConfig {
    /// The settings of the hosting API.
    pub fn api(&self) -> control_plane::settings::Settings {
        control_plane::settings::Settings {
            name: self.name.clone(),
            url: self.url.clone().unwrap_or_default(),
            price: self.price.clone(),
            terms: self.terms.clone(),
            contact: self.contact.clone().unwrap_or_default(),
            privacy: self.privacy.clone().unwrap_or_default(),
            requests_per_minute: self.requests_per_minute,
            failures_per_minute: FAILURES_PER_MINUTE,
            bad_signatures_per_minute: BAD_SIGNATURES_PER_MINUTE,
            carry_calls_per_hour: CARRY_CALLS_PER_HOUR,
            new_subscriptions_per_day: self.new_subscriptions_per_day,
        }
    }

    /// Whether any account can subscribe without paying. Allowed only on a local host.
    pub fn is_free_for_all(&self) -> bool {
        self.enabled && self.free && !self.is_private()
    }

    /// Whether an account that is not in `accounts` needs an operator's approval.
    pub fn is_private(&self) -> bool {
        self.approval || !self.accounts.is_empty()
    }
}

/// Parses an origin, and removes a trailing slash.
pub(super) fn origin(text: &str) -> Result<String, &'static str> {
    let is_valid = text.parse::<Uri>().is_ok_and(|uri| {
        let is_local = matches!(uri.host(), Some("localhost" | "127.0.0.1"));
        (uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_local))
            && uri.path_and_query().is_none_or(|path| path == "/")
            && !text.contains(['@', '#'])
    });
    is_valid.then(|| text.trim_end_matches('/').to_owned()).ok_or(
        "expected an https address without a path, such as https://host.example; http is allowed \
         for localhost and 127.0.0.1",
    )
}

fn web_address(text: &str) -> Result<String, &'static str> {
    let without_fragment = text.split('#').next().unwrap_or_default();
    let uri = without_fragment.parse::<Uri>();
    let is_valid = uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("https" | "http")));
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected a web address, such as https://host.example/privacy")
}

fn email_address(text: &str) -> Result<String, control_plane::providers::smtp::AddressError> {
    Ok(control_plane::providers::smtp::parse_address(text)?
        .as_str()
        .to_owned())
}

/// The hosting settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum HostingConfigError {
    /// The name is too long.
    #[error("`hosting.name`: {0}")]
    Name(#[from] NameTooLongError),
    /// The account at this position, counted from 1, is malformed.
    #[error("`hosting.accounts`: entry {0} is not a P-256 DID (did:key:zDn…)")]
    Account(usize),
    /// Anyone on the network could host spaces for free.
    #[error(
        "`hosting.free`: {0}. Set `hosting.approval` or `hosting.accounts`, or listen on a loopback address without a proxy"
    )]
    Open(MissingAllowlistError),
    /// The host is both free and priced.
    #[error("`billing.price-per-gb` cannot be combined with `hosting.free`: remove one of them")]
    FreeWithPrice,
    /// The free tier offers no way to pay for more.
    #[error("`free-tier.enabled` requires `billing.price-per-gb`, so that users can pay for more")]
    FreeTierWithoutPrice,
    /// Prices were set on a host that serves no subscriptions.
    #[error("`billing.price-per-gb` requires `hosting.enabled`")]
    PriceWithoutHosting,
}

impl Config {
    /// The subscription policy; `None` if hosting is disabled.
    ///
    /// # Errors
    /// The name or an account is invalid, the settings contradict each other, or free hosting
    /// would be open to the network.
    pub fn hosting(&self) -> Result<Option<Policy>, HostingConfigError> {
        let hosting = &self.hosting;
        let retention_days = hosting.retention_days.into();
        let pricing = self.billing.pricing();
        let free_tier = self.free_tier.limits(retention_days);
        match (pricing, free_tier) {
            (None, Some(_)) => return Err(HostingConfigError::FreeTierWithoutPrice),
            (Some(_), _) if !hosting.enabled => {
                return Err(HostingConfigError::PriceWithoutHosting);
            }
            (Some(_), _) if hosting.free => return Err(HostingConfigError::FreeWithPrice),
            _ if !hosting.enabled => return Ok(None),
            _ => {}
        }

        check_name(&hosting.name)?;
        let accounts = hosting.accounts.iter().enumerate();
        let accounts = accounts.map(|(index, text)| {
            Did::parse(text).map_err(|_| HostingConfigError::Account(index + 1))
        });
        let accounts = accounts.collect::<Result<BTreeSet<_>, _>>()?;
        let allowlist = hosting.is_private().then_some(accounts);

        let mut policy = if hosting.free {
            Policy::free(allowlist)
        } else {
            Policy {
                allowlist,
                grace_seconds: hosting.grace_period.as_secs(),
                // Storage that is paid for by size needs no default quota.
                quota: pricing.is_none().then_some(DEFAULT_QUOTA_BYTES),
                pricing,
                free_tier,
                ..Policy::paid()
            }
        };
        policy.retention_days = retention_days;

        policy
            .check(self.is_reachable_remotely())
            .map_err(HostingConfigError::Open)?;
        Ok(Some(policy))
    }

    /// Turns free hosting on for a host that only this machine can reach. An operator who sets
    /// `hosting.enabled` gets a free host only by setting `hosting.free` too.
    pub(crate) fn apply_hosting_defaults(&mut self, is_unset: impl Fn(&str) -> bool) {
        if is_unset("hosting.enabled") && !self.is_reachable_remotely() {
            self.hosting.enabled = true;
            self.hosting.free |= is_unset("hosting.free") && is_unset("billing.price-per-gb");
        }
        if self.free_tier.enabled && is_unset("hosting.new-subscriptions-per-day") {
            self.hosting.new_subscriptions_per_day = FREE_TIER_SIGN_UPS_PER_DAY;
        }
    }

    /// Whether the settings let other machines reach the host.
    pub fn is_reachable_remotely(&self) -> bool {
        let is_local = self.hosting.local_only || self.listen.ip().to_canonical().is_loopback();
        !is_local || !self.proxy.addresses.is_empty() || self.tls.domain().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCOUNT: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

    fn hosting(change: impl Fn(&mut Config)) -> Result<Option<Policy>, String> {
        let mut config = Config::default();
        config.hosting.enabled = true;
        change(&mut config);
        config.hosting().map_err(|error| error.to_string())
    }

    #[test]
    fn the_policy_is_paid_by_default_and_absent_if_hosting_is_disabled() {
        assert_eq!(hosting(|config| config.hosting.enabled = false), Ok(None));
        assert_eq!(hosting(|_| {}), Ok(Some(Policy::paid())));
    }

    #[test]
    fn a_remotely_reachable_free_host_needs_an_account_list() {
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
        for loopback in [here, "[::1]:4440", "[::ffff:127.0.0.1]:4440"] {
            assert!(free(loopback, None, &[]).is_ok(), "{loopback}");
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
            assert!(policy.allows_account(&ACCOUNT.parse().unwrap()));
        }
    }

    #[test]
    fn a_price_replaces_the_default_quota_and_is_required_by_the_free_tier() {
        let priced = |config: &mut Config| config.billing.price_per_gb = Some("0.10".into());
        let policy = hosting(priced).unwrap().unwrap();
        assert_eq!(policy.pricing.unwrap().per_gb.micros(), 100_000);
        assert_eq!((policy.quota, policy.free_tier), (None, None));
        let error = hosting(|config| config.free_tier.enabled = true).unwrap_err();
        assert!(error.contains("requires `billing.price-per-gb`"), "{error}");
        let free_and_priced = hosting(|config| {
            priced(config);
            config.hosting.free = true;
        });
        assert!(free_and_priced.unwrap_err().contains("cannot be combined"));
    }

    #[test]
    fn the_public_address_is_a_secure_origin() {
        assert_eq!(origin("https://a.example/").unwrap(), "https://a.example");
        assert!(origin("http://127.0.0.1:4440").is_ok());
        for invalid in [
            "a.example",
            "http://a.example",
            "https://a/b",
            "https://u@a",
        ] {
            assert!(origin(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn errors_locate_the_invalid_value_without_quoting_it() {
        let accounts = [ACCOUNT.to_owned(), "did:key:secret".to_owned()];
        let error = hosting(|config| config.hosting.accounts = accounts.to_vec()).unwrap_err();
        assert!(error.contains("entry 2") && !error.contains("secret"));
        let error = hosting(|config| config.hosting.name = "n".repeat(81)).unwrap_err();
        assert!(error.ends_with("at most 80 characters, got 81"), "{error}");
    }
}
