//! The tables `[billing]` and `[free-tier]`: prices, and what is hosted without payment.

use minca_hosting::billing::{AmountError, Money};
use minca_hosting::policy::{FreeTier, Pricing};

table! {
    /// The prices of prepaid balances.
    #[derive(Eq)]
    BillingConfig in "billing." {
        /// US dollars per GB (10⁹ bytes) for 30 days, such as "0.10". Gives every subscription a
        /// prepaid balance [default: none]
        #[arg(
            value_name = "DOLLARS",
            value_parser = |text: &str| dollars(text, Money::parse_price)
        )]
        pub price_per_gb: Option<String>,

        /// The smallest payment, in US dollars
        #[arg(
            value_name = "DOLLARS",
            default_value = "5",
            value_parser = |text: &str| dollars(text, Money::parse_payment)
        )]
        pub min_payment: String,
    }
}

table! {
    /// The limits of free hosting.
    #[derive(Eq)]
    FreeTierConfig in "free-tier." {
        /// Host any account without payment, within the limits below. Requires
        /// `billing.price-per-gb`
        #[arg(value_name = "BOOL", default_value = "false", action = clap::ArgAction::Set)]
        pub enabled: bool,

        /// Storage that each account gets for free
        #[arg(value_name = "SIZE", default_value = "250MB", value_parser = units::any_size())]
        pub account_size: u64,

        /// A shared space with more writers than this must pay for itself
        #[arg(value_name = "COUNT", default_value = "10", value_parser = units::positive())]
        pub space_writers: u32,

        /// A space with several writers that is larger than this must pay for itself
        #[arg(value_name = "SIZE", default_value = "500MB", value_parser = units::any_size())]
        pub space_size: u64,

        /// Days over which writers are counted, and that usage must stay within a limit to clear
        /// its notice
        #[arg(value_name = "DAYS", default_value = "30", value_parser = units::days(1..=365))]
        pub window_days: u32,

        /// Days between a notice and the end of hosting
        #[arg(value_name = "DAYS", default_value = "30", value_parser = units::days(0..=3_650))]
        pub grace_days: u32,

        /// Days without a sync or a request after which a free account ends, or 0 to keep it
        #[arg(value_name = "DAYS", default_value = "0", value_parser = units::days(0..=3_650))]
        pub idle_days: u32,
    }
}

impl BillingConfig {
    /// The prices; `None` if subscriptions have no balances.
    pub(super) fn pricing(&self) -> Option<Pricing> {
        Some(Pricing {
            per_gb: Money::parse_price(self.price_per_gb.as_ref()?).ok()?,
            min_payment: Money::parse_payment(&self.min_payment).ok()?,
        })
    }
}

impl FreeTierConfig {
    /// The limits; `None` if there is no free tier.
    pub(super) fn limits(&self, keep_days: u64) -> Option<FreeTier> {
        self.enabled.then(|| FreeTier {
            account_bytes: self.account_size,
            space_writers: self.space_writers.into(),
            space_bytes: self.space_size,
            window_days: self.window_days.into(),
            grace_days: self.grace_days.into(),
            keep_days,
            idle_days: Some(self.idle_days.into()).filter(|days| *days > 0),
        })
    }
}

/// Validates an amount. It stays text, so that it is printed exactly.
fn dollars(text: &str, parse: fn(&str) -> Result<Money, AmountError>) -> Result<String, String> {
    match parse(text).map_err(|error| error.to_string())? {
        Money::ZERO => Err("expected an amount above zero".to_owned()),
        _ => Ok(text.to_owned()),
    }
}
