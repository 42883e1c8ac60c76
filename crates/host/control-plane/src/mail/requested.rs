//! The two mails that anyone can ask for: the confirmation of an address, and the links to the
//! pages of an address's subscriptions.

use std::time::Duration;

use axum::http::StatusCode;
use backup::Recipient;
use minca_hosting::reminder::{CONFIRMATION_TTL_SECONDS, EmailAddress};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::base64url;
use tokio::time::timeout;

use super::limits::{Audience, MailRequest};
use crate::http::ApiError;
use crate::links::{page_token, seal_request};

const LINKS_PER_MAIL: usize = 10;

/// The most subscriptions that are read for one address.
const MAX_SUBSCRIPTIONS: usize = 5_000;

/// How long a mail may wait for its turn and for the SMTP server.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);

impl MailRequest {
    /// Mails `address` the link that turns on the reminders of the subscription `id`.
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
        let now = (self.clock)();
        self.charge_total(Audience::of(stored, now)).await?;

        let secret = &*self.secret;
        let client = self.client.site().address();
        let source = secret.keyed_hash(&format!("source {id} {client}"));
        let recipient = Recipient::new(id, address, base64url::encode(&source[..6]));
        let expires_at = now.saturating_add(CONFIRMATION_TTL_SECONDS);
        let email = seal_request(&recipient, expires_at, secret)
            .and_then(|token| Ok(self.mailer.confirmation(&recipient, &token, secret)?))
            .map_err(|_| ApiError::unavailable())?;
        self.send(email, None).await
    }

    /// Starts to mail `address`, if it is confirmed. Returns before looking it up, so that neither
    /// the answer nor its time reveals that.
    pub(crate) async fn queue_links(self, address: EmailAddress) -> Result<(), ApiError> {
        self.charge_client().await?;
        tokio::spawn(timeout(QUEUE_TIMEOUT, async move {
            // Failures of the database and the SMTP server are logged where they occur.
            let _ = Box::pin(self.send_links(address)).await;
        }));
        Ok(())
    }

    async fn send_links(&self, address: EmailAddress) -> Result<(), ApiError> {
        let store = &self.store;
        let key = Recipient::address_key(&address, &self.secret);
        let mut ids = store
            .subscriptions_by_address(&key, MAX_SUBSCRIPTIONS)
            .await?;
        ids.sort_by_cached_key(|id| (matches!(id, SubscriptionId::Space(_)), id.to_string()));
        ids.dedup();
        if ids.is_empty() {
            return Ok(());
        }

        let _turn = self.mailer.link_sessions.acquire().await;
        let now = (self.clock)();
        let mut audience = Audience::Unknown;
        let mut links = Vec::new();
        for id in ids.iter().take(LINKS_PER_MAIL) {
            let subscription = store.subscription(id).await?;
            audience = audience.max(Audience::of(subscription.as_ref(), now));

            let recipients = store.recipients_of(id).await?;
            if let Some(row) = recipients.iter().find(|row| row.address_key == key) {
                let token = page_token(&row.id, now, &self.secret);
                links.push((*id, token.map_err(|_| ApiError::unavailable())?));
            }
        }

        let omitted = ids.len().saturating_sub(LINKS_PER_MAIL) as u64;
        let email = self.mailer.links(address, &links, omitted, &self.secret);
        let email = email.map_err(|_| ApiError::unavailable())?;
        self.send(email, Some(audience)).await
    }
}
