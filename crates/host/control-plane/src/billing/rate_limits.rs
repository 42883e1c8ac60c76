//! Rate limits of the hosting API and the pages (08 §17.2).
//!
//! Per-minute limits protect one process, which keeps them in its memory. Hourly and daily limits
//! are shared by all processes through the database. Each key that a shared limit counts needs a
//! database row, and anyone can generate any number of subscription keys. To bound those rows, a
//! request counts against a shared limit only if its subscription exists or is about to be created.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use billing::wallet::AmountPool;
use limits::AddressKey;
use limits::{KeyedRateLimiter, Millis, Quota};
use minca_hosting::subscription::SubscriptionId;
use parking_lot::Mutex;
use store::RateLimit;
use tokio::time::Instant;

use super::SubscriptionService;
use crate::http::{ApiError, reject_if_throttled};
use crate::settings::Settings;
use crate::wording::FormatNumber;

/// The maximum number of keys in an in-memory rate limiter. This bounds memory, because clients can
/// create IPv6 addresses freely.
pub const MAX_KEYS: usize = 100_000;

/// The limit on detach requests for subscriptions that do not exist, from all client addresses
/// together. Each such request writes a database row that protects against its replay.
const UNKNOWN_DETACHES_PER_MINUTE: u32 = 120;

/// The limits on checkout pages per address, and over all addresses. Creating a page calls the
/// payment provider, so these limits keep the host within the provider's own rate limit.
const CHECKOUTS_PER_MINUTE: u32 = 60;
const TOTAL_CHECKOUTS_PER_MINUTE: u32 = 600;

/// The limit per address on checkout pages for subscriptions that do not exist yet. A request for
/// such a page creates the subscription, which costs a database row and a backup.
const FIRST_CHECKOUTS_PER_DAY: u32 = 500;

/// The limit per address on new invoices, each of which reserves one of a limited set of amounts.
const INVOICES_PER_DAY: u32 = 20;

/// The limit per address on looking up checkouts. Stripe limits an account's reads per month.
const RETURNS_PER_DAY: u32 = 100;

const BACKUP_READS_PER_HOUR: u32 = 120;

/// Selects which per-minute limit a request for a checkout page counts against. Each limit
/// is shared by all client addresses.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CheckoutBudget {
    /// For subscriptions with an attached carry space.
    Attached,
    /// For subscriptions without an attached carry space, including subscriptions that do not exist
    /// yet.
    Unattached,
    /// For looking up a checkout when its payer returns.
    Returns,
}

/// The rate limiters of the hosting API. The `charge_` and `check_` methods fail with 429 if their
/// limit is exceeded.
pub(crate) struct RateLimits {
    service: Arc<SubscriptionService>,
    requests: Mutex<LocalRateLimit<AddressKey>>,
    failures: Mutex<LocalRateLimit<AddressKey>>,
    bad_signatures: Mutex<LocalRateLimit<AddressKey>>,
    unknown_detaches: Mutex<LocalRateLimit<()>>,
    checkouts: Mutex<LocalRateLimit<AddressKey>>,
    /// The limit on checkout pages for all client addresses together. Subscriptions with and
    /// without a carry space are counted separately.
    total_checkouts: Mutex<LocalRateLimit<CheckoutBudget>>,
    returns: Mutex<LocalRateLimit<AddressKey>>,
    webhook_warnings: Mutex<LocalRateLimit<()>>,
    backup_reads: Mutex<LocalRateLimit<()>>,
    changes: RateLimit,
    creations: RateLimit,
}

impl RateLimits {
    pub(crate) fn new(service: Arc<SubscriptionService>, settings: &Settings) -> RateLimits {
        RateLimits {
            service,
            requests: per_minute(settings.requests_per_minute),
            failures: per_minute(settings.failures_per_minute),
            bad_signatures: per_minute(settings.bad_signatures_per_minute),
            unknown_detaches: per_minute(UNKNOWN_DETACHES_PER_MINUTE),
            checkouts: per_minute(CHECKOUTS_PER_MINUTE),
            total_checkouts: per_minute(TOTAL_CHECKOUTS_PER_MINUTE),
            returns: per_period(RETURNS_PER_DAY, Duration::from_secs(86_400)),
            webhook_warnings: per_minute(1),
            backup_reads: per_period(BACKUP_READS_PER_HOUR, Duration::from_secs(3_600)),
            changes: RateLimit::per_hour(settings.carry_calls_per_hour),
            creations: RateLimit::per_day(settings.new_subscriptions_per_day),
        }
    }

    pub(crate) fn charge_request(&self, client: AddressKey) -> Result<(), ApiError> {
        charge(&self.requests, client)
    }

    pub(crate) fn charge_unknown_detach(&self) -> Result<(), ApiError> {
        charge(&self.unknown_detaches, ())
    }

    /// Counts a request for a checkout page against the limit of the client's address.
    pub(crate) fn charge_checkout(&self, client: AddressKey) -> Result<(), ApiError> {
        charge(&self.checkouts, client.site())
    }

    /// Counts a request for a checkout page against the limit that all addresses share for
    /// `budget`. Subscriptions with an attached carry space have their own shared limit, so that
    /// strangers cannot use it up.
    pub(crate) fn charge_checkout_budget(&self, budget: CheckoutBudget) -> Result<(), ApiError> {
        charge(&self.total_checkouts, budget)
    }

    /// Counts the look-up of a checkout against the client's address, and against all addresses.
    pub(crate) fn charge_return(&self, client: AddressKey) -> Result<(), ApiError> {
        charge(&self.returns, client.site())?;
        self.charge_checkout_budget(CheckoutBudget::Returns)
    }

    /// Whether to log a webhook that failed verification. Anyone can send such a webhook, so most
    /// are not logged.
    pub(crate) fn may_log_webhook(&self) -> bool {
        charge(&self.webhook_warnings, ()).is_ok()
    }

    pub(crate) fn record_failure(&self, client: AddressKey) {
        self.failures.lock().record(client, Instant::now());
    }

    pub(crate) fn record_bad_signature(&self, client: AddressKey) {
        self.bad_signatures.lock().record(client, Instant::now());
    }

    pub(crate) fn check_failures(&self, client: &AddressKey) -> Result<(), ApiError> {
        let limits = [&self.failures, &self.bad_signatures];
        reject_if_throttled(
            limits
                .iter()
                .find_map(|limit| limit.lock().retry_after(client, Instant::now())),
        )
    }

    /// Counts an attach or detach against the subscription's hourly limit.
    pub(crate) async fn charge_change(&self, id: &SubscriptionId) -> Result<(), ApiError> {
        self.charge_shared(self.changes, &format!("change {id}"))
            .await
    }

    /// Counts a new subscription against the daily limit of the address, or of its IPv6 /48.
    pub(crate) async fn charge_creation(&self, client: AddressKey) -> Result<(), ApiError> {
        let name = creation_limit_name(client);
        let wait = self.shared_wait(self.creations, &name).await?;
        let reason = "too many accounts have signed up from this network today";
        self.reject_sign_up(wait, reason).map_err(|mut error| {
            error.symptom = Some(instrumentation::Symptom::SharedAddress);
            error
        })
    }

    /// Counts a request for a checkout page against the daily limit of the client's address. Call
    /// this if the request is about to create a subscription.
    pub(crate) async fn charge_first_checkout(&self, client: AddressKey) -> Result<(), ApiError> {
        let name = format!("checkout {}", client.site().address());
        self.charge_shared(RateLimit::per_day(FIRST_CHECKOUTS_PER_DAY), &name)
            .await
    }

    /// Counts a new invoice against the daily limit of the address, or of its IPv6 /48.
    /// Subscriptions with data are counted apart, by `pool`, so newcomers on their network cannot
    /// lock them out.
    pub(crate) async fn charge_invoice(
        &self,
        client: AddressKey,
        pool: AmountPool,
    ) -> Result<(), ApiError> {
        // These names are part of a stored counter's key, so renaming one resets its counters.
        let pool = match pool {
            AmountPool::Public => "Public",
            AmountPool::Subscribers => "Subscribers",
        };
        let name = format!("invoice {pool} {}", client.site().address());
        let limit = RateLimit::per_day(INVOICES_PER_DAY);
        let Some(wait) = self.shared_wait(limit, &name).await? else {
            return Ok(());
        };
        let mut error = ApiError::too_many_requests(wait);
        error.message = format!(
            "too many wallet payments are open from this network: choose an amount that you have just \
             asked for, use another network, or try again in {}",
            describe_wait(wait)
        );
        Err(error)
    }

    /// Counts a new free account against the operator's daily cap on sign-ups, if the operator has
    /// set a cap.
    pub(crate) async fn charge_free_sign_up(&self, per_day: Option<u32>) -> Result<(), ApiError> {
        match per_day {
            None => Ok(()),
            Some(0) => Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "this host is not accepting new free accounts at the moment",
            )),
            Some(count) => {
                let name = sign_up_limit_name(count);
                let wait = self.shared_wait(RateLimit::per_day(count), &name).await?;
                self.reject_sign_up(
                    wait,
                    "this host has reached its daily number of new free accounts",
                )
            }
        }
    }

    /// Says when `client` can next sign up without paying, if a limit prevents that now. Counts no
    /// request.
    pub(super) async fn describe_sign_up_limit(
        &self,
        client: AddressKey,
    ) -> Result<Option<String>, ApiError> {
        let store = &self.service.store;
        let mut limits = vec![(self.creations, creation_limit_name(client))];
        match store.sign_ups().await?.per_day {
            None => {}
            Some(0) => {
                let text = "This host is not accepting new free accounts at the moment.";
                return Ok(Some(text.to_owned()));
            }
            Some(count) => limits.push((RateLimit::per_day(count), sign_up_limit_name(count))),
        }

        let now = store.database_clock().await?;
        let mut longest = None;
        for (limit, name) in limits {
            let key = self.service.secret.keyed_hash(&name);
            longest = longest.max(store.rate_limit_wait(&key, limit, now).await?);
        }
        Ok(longest.map(|wait| {
            format!(
                "You need not pay if you can wait. The daily limit on free accounts is reached, and \
                 this network can next sign up free in {}. Reload your app then.",
                describe_wait(wait)
            )
        }))
    }

    /// Returns `true`, and counts the read, if the hourly limit allows a status request to read a
    /// subscription's backup from the bucket. The limit exists because anyone can request the
    /// status of a newly generated key, and each read costs requests to the bucket.
    pub(crate) fn may_read_backup(&self) -> bool {
        charge(&self.backup_reads, ()).is_ok()
    }

    /// Refuses a sign-up if `wait` is set. The reference app hides this text and offers a payment,
    /// whose checkout has [`RateLimits::describe_sign_up_limit`].
    fn reject_sign_up(&self, wait: Option<Duration>, reason: &str) -> Result<(), ApiError> {
        let Some(wait) = wait else {
            return Ok(());
        };
        let time = describe_wait(wait);
        let alternative = if self.service.takes_payments() {
            ", or pay to start now"
        } else {
            ""
        };
        let mut error = ApiError::too_many_requests(wait);
        error.message = format!("{reason}: try again in {time}{alternative}");
        Err(error)
    }

    async fn charge_shared(&self, limit: RateLimit, name: &str) -> Result<(), ApiError> {
        reject_if_throttled(self.shared_wait(limit, name).await?)
    }

    /// Counts a request against the cluster-wide limit `name`. Returns the time to wait if the
    /// limit is exceeded.
    async fn shared_wait(
        &self,
        limit: RateLimit,
        name: &str,
    ) -> Result<Option<Duration>, ApiError> {
        let store = &self.service.store;
        let key = self.service.secret.keyed_hash(name);
        let now = store.database_clock().await?;
        Ok(store.charge_rate_limit(&key, limit, now).await?)
    }
}

fn creation_limit_name(client: AddressKey) -> String {
    format!("creation {}", client.site().address())
}

fn sign_up_limit_name(per_day: u32) -> String {
    format!("free sign-ups {per_day}")
}

fn describe_wait(wait: Duration) -> String {
    let minutes = wait.as_secs().div_ceil(60).max(1);
    match minutes {
        ..=90 => minutes.counted("minute"),
        _ => minutes.div_ceil(60).counted("hour"),
    }
}

fn charge<K: Eq + Hash>(limit: &Mutex<LocalRateLimit<K>>, key: K) -> Result<(), ApiError> {
    reject_if_throttled(limit.lock().try_acquire(key, Instant::now()).err())
}

fn per_minute<K: Eq + Hash>(count: u32) -> Mutex<LocalRateLimit<K>> {
    per_period(count, Duration::from_secs(60))
}

fn per_period<K: Eq + Hash>(count: u32, period: Duration) -> Mutex<LocalRateLimit<K>> {
    Mutex::new(LocalRateLimit::new(count, period, Instant::now()))
}

/// An in-memory request limit per key, on the monotonic clock.
pub struct LocalRateLimit<K> {
    limiter: KeyedRateLimiter<K>,
    epoch: Instant,
}

impl<K: Eq + Hash> LocalRateLimit<K> {
    /// Allows each key `count` requests per `period`.
    pub fn new(count: u32, period: Duration, now: Instant) -> LocalRateLimit<K> {
        LocalRateLimit {
            limiter: KeyedRateLimiter::new(Quota::new(count.into(), millis(period)), MAX_KEYS),
            epoch: now,
        }
    }

    /// Counts a request if it is allowed, and otherwise returns the time to wait.
    pub fn try_acquire(&mut self, key: K, now: Instant) -> Result<(), Duration> {
        if let Some(wait) = self.retry_after(&key, now) {
            return Err(wait);
        }
        self.record(key, now);
        Ok(())
    }

    /// The time until the key's next request is allowed, if it is throttled.
    fn retry_after(&self, key: &K, now: Instant) -> Option<Duration> {
        let wait = self
            .limiter
            .free_at(key)
            .saturating_sub(millis(now - self.epoch));
        (wait > 0).then(|| Duration::from_millis(wait))
    }

    /// Counts a request for `key`, unless `key` is already over its limit. Rejected retries
    /// therefore do not lengthen the wait that `Retry-After` announced.
    pub fn record(&mut self, key: K, now: Instant) {
        if self.retry_after(&key, now).is_none() {
            self.limiter.charge(key, 1, millis(now - self.epoch));
        }
    }
}

fn millis(duration: Duration) -> Millis {
    duration.as_millis().try_into().unwrap_or(Millis::MAX)
}
