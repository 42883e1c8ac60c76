//! Limits and sends the mails that anyone can ask for.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use limits::AddressKey;
use minca_hosting::document::BucketSecret;
use minca_hosting::subscription::Subscription;
use store::{RateLimit, Store, StoreError};
use tokio::time::{Instant, timeout_at};

use super::Mailer;
use crate::http::{ApiError, reject_if_throttled};
use crate::metrics::BillingMetrics;
use crate::providers::smtp::{Email, SmtpError};

/// The daily limits for each [`Purpose`], across the cluster.
const MAILS_PER_CLIENT: u32 = 20;
pub(crate) const MAILS_PER_MAILBOX_AND_CLIENT: u32 = 5;
const MAILS_PER_MAILBOX: u32 = 15;
const MAILS_PER_AUDIENCE: u32 = 2_000;
const MAILS_FOR_UNKNOWN_SUBSCRIPTIONS: u32 = 100;

/// How long a request waits for the SMTP server or the bucket. It is shorter than the 15 s after
/// which clients abandon a request, so that they still receive the response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// What a mail is for. Each purpose has its own limits.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Confirmation,
    Links,
}

/// Each of these groups has its own daily limit on mails. Anyone can make up a subscription id, and
/// requests for such ids must not block the mails of real subscribers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    Unknown,
    Known,
    Attached,
    Paying,
}

impl Audience {
    pub(super) fn of(subscription: Option<&Subscription>, now: u64) -> Audience {
        match subscription {
            None => Audience::Unknown,
            Some(found) if found.carry.is_none() => Audience::Known,
            Some(found) if found.unpaid_from() > now => Audience::Paying,
            Some(_) => Audience::Attached,
        }
    }
}

/// One client's request for a mail.
pub(crate) struct MailRequest {
    pub(crate) store: Arc<Store>,
    pub(crate) secret: Arc<BucketSecret>,
    pub(crate) mailer: Arc<Mailer>,
    pub(crate) metrics: Option<BillingMetrics>,
    pub(crate) clock: fn() -> u64,
    pub(crate) purpose: Purpose,
    pub(crate) client: AddressKey,
}

impl MailRequest {
    /// Counts the request against the client's limit.
    pub(crate) async fn charge_client(&self) -> Result<(), ApiError> {
        let name = format!("from {}", self.client.site().address());
        reject_if_throttled(self.charge(&name, MAILS_PER_CLIENT).await?)
    }

    /// Counts the request against the total of `audience`.
    pub(super) async fn charge_total(&self, audience: Audience) -> Result<(), ApiError> {
        let (name, per_day) = match audience {
            Audience::Unknown => ("total unknown", MAILS_FOR_UNKNOWN_SUBSCRIPTIONS),
            Audience::Known => ("total known", MAILS_PER_AUDIENCE),
            Audience::Attached => ("total attached", MAILS_PER_AUDIENCE),
            Audience::Paying => ("total paying", MAILS_PER_AUDIENCE),
        };
        reject_if_throttled(self.charge(name, per_day).await?)
    }

    /// Sends `email`, unless its mailbox or `audience` has reached a daily limit. The result does
    /// not reveal whether the mailbox exists or has had other mails.
    pub(super) async fn send(
        &self,
        email: Email,
        audience: Option<Audience>,
    ) -> Result<(), ApiError> {
        let deadline = Instant::now() + TIMEOUT;
        let session = timeout_at(deadline, self.mailer.smtp.connect()).await;
        let result = match session.unwrap_or(Err(SmtpError::Timeout)) {
            Err(error) => Err(error),
            Ok(mut session) => {
                // Retries during an outage of the SMTP server do not use up these limits.
                let allowed = self.charge_mail(&email, audience).await;
                if !matches!(allowed, Ok(true)) {
                    session.close().await;
                    return allowed.map(drop);
                }
                let sent = timeout_at(deadline, session.send(email)).await;
                session.close().await;
                sent.unwrap_or(Err(SmtpError::Timeout))
            }
        };

        let kind = match self.purpose {
            Purpose::Confirmation => "confirmation",
            Purpose::Links => "links",
        };
        if let Some(metrics) = &self.metrics {
            metrics.record_mail(kind, &result);
        }
        match result {
            Ok(()) | Err(SmtpError::RecipientRejected) => Ok(()),
            Err(error) => {
                tracing::warn!(%error, "could not send a {kind} mail");
                let message = "the host cannot send mail at the moment: try again later";
                Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    /// Returns `false` if other clients have used up the mailbox's limit, which an error would
    /// reveal.
    async fn charge_mail(
        &self,
        email: &Email,
        audience: Option<Audience>,
    ) -> Result<bool, ApiError> {
        let mailbox = email.to.mailbox();
        let pair = format!("{mailbox} from {}", self.client.site().address());
        reject_if_throttled(self.charge(&pair, MAILS_PER_MAILBOX_AND_CLIENT).await?)?;
        if self.charge(&mailbox, MAILS_PER_MAILBOX).await?.is_some() {
            return Ok(false);
        }

        if let Some(audience) = audience {
            self.charge_total(audience).await?;
        }
        Ok(true)
    }

    /// Counts the request against a daily limit. Returns the time to wait if that is exceeded.
    async fn charge(&self, name: &str, per_day: u32) -> Result<Option<Duration>, StoreError> {
        let prefix = match self.purpose {
            Purpose::Confirmation => "remind",
            Purpose::Links => "links",
        };
        let store = &self.store;
        let key = self.secret.keyed_hash(&format!("{prefix} {name}"));
        let now = store.database_clock().await?;
        store
            .charge_rate_limit(&key, RateLimit::per_day(per_day), now)
            .await
    }
}
