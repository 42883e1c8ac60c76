//! The two mails that anyone can ask for: the confirmation of an address, and the links to the
//! pages of an address's subscriptions.

use std::sync::Arc;

use axum::http::StatusCode;
use backup::Recipient;
use billing::reminder::EmailAddress;
use billing::subscription::Subscription;
use limits::AddressKey;
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use tokio::time::{Instant, timeout_at};

use super::limits::{Audience, Limits, Purpose, TIMEOUT};
use super::{MailQueue, Mailer};
use crate::http::{ApiError, reject_if_throttled};
use crate::providers::smtp::{Email, SmtpError};

/// One client's request for a mail.
pub(crate) struct MailRequest {
    pub(crate) queue: MailQueue,
    pub(crate) mailer: Arc<Mailer>,
    pub(crate) client: AddressKey,
}

impl MailRequest {
    /// Counts a request for a confirmation against the client's limit.
    pub(crate) async fn charge_client(&self) -> Result<(), ApiError> {
        let limits = self.queue.limits(Purpose::Confirmation);
        limits.charge_client(self.client).await
    }

    /// Mails `address` the link that turns on the reminders of the subscription `id`. The client
    /// waits for the SMTP server and learns of its failure, so this mail is not queued.
    pub(crate) async fn send_confirmation(
        &self,
        id: SubscriptionId,
        stored: Option<&Subscription>,
        address: EmailAddress,
    ) -> Result<(), ApiError> {
        let Ok(_permit) = self.mailer.confirmation_sessions.try_acquire() else {
            let message = "the host is busy sending mail: try again later";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
        };
        let now = (self.queue.clock)();
        let limits = self.queue.limits(Purpose::Confirmation);
        reject_if_throttled(limits.charge_total(Audience::of(stored, now)).await?)?;

        let secret = &*self.queue.secret;
        let client = self.client.site().address();
        let source = secret.keyed_hash(&format!("source {id} {client}"));
        let recipient = Recipient::new(id, address, base64url::encode(&source[..6]));
        let email = self.mailer.confirmation(&recipient, now, secret);
        self.send(email.map_err(|_| ApiError::unavailable())?, &limits)
            .await
    }

    /// Sends `email` within the limits of its mailbox. Success does not reveal whether the mailbox
    /// exists or has had other mails.
    async fn send(&self, email: Email, limits: &Limits<'_>) -> Result<(), ApiError> {
        let deadline = Instant::now() + TIMEOUT;
        let session = timeout_at(deadline, self.mailer.smtp.connect()).await;
        let result = match session.unwrap_or(Err(SmtpError::Timeout)) {
            Err(error) => Err(error),
            Ok(mut session) => {
                // Retries during an outage of the SMTP server do not use up these limits.
                let allowed = self.admit(&email.to, limits).await;
                if !matches!(allowed, Ok(true)) {
                    session.close().await;
                    return allowed.map(drop);
                }
                let sent = timeout_at(deadline, session.send(email)).await;
                session.close().await;
                sent.unwrap_or(Err(SmtpError::Timeout))
            }
        };

        if let Some(metrics) = &self.queue.metrics {
            metrics.record_mail("confirmation", &result);
        }
        match result {
            Ok(()) | Err(SmtpError::RecipientRejected) => Ok(()),
            Err(error) => {
                tracing::warn!(%error, "could not send a confirmation mail");
                let message = "the host cannot send mail at the moment: try again later";
                Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    async fn admit(&self, address: &EmailAddress, limits: &Limits<'_>) -> Result<bool, ApiError> {
        reject_if_throttled(limits.charge_pair(address, self.client).await?)?;
        Ok(limits.admit_to_mailbox(address).await?)
    }

    /// Queues the mail with the links of `address`. Returns before looking the address up, so that
    /// neither the answer nor its time reveals whether it is confirmed.
    pub(crate) async fn queue_links(&self, address: EmailAddress) -> Result<(), ApiError> {
        let limits = self.queue.limits(Purpose::Links);
        limits.charge_client(self.client).await?;
        if limits.charge_pair(&address, self.client).await?.is_some()
            || !limits.admit_to_mailbox(&address).await?
        {
            return Ok(());
        }

        let queued = self.queue.add_links(address).await;
        queued.map_err(|_| ApiError::unavailable())
    }
}
