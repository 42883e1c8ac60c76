//! Mails an address the links to the pages of its subscriptions.

use std::sync::Arc;
use std::time::Duration;

use backup::Recipient;
use limits::AddressKey;
use minca_hosting::reminder::EmailAddress;
use minca_hosting::subscription::SubscriptionId;
use tokio::time::timeout;

use super::requested::{Audience, MailRequest, Purpose};
use crate::hosting::SubscriptionService;
use crate::hosting::handler::page_token;
use crate::hosting::response::ApiError;

const LINKS_PER_MAIL: usize = 10;

/// How many of an address's subscriptions are considered. Each one needed a confirmation.
const MAX_SUBSCRIPTIONS: usize = 5_000;

/// How long a mail may wait for its turn and for the SMTP server.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts to mail `address`, if it is confirmed. Returns before looking it up, so that neither the
/// answer nor its time reveals that.
pub(in crate::hosting) async fn request_links(
    service: &Arc<SubscriptionService>,
    address: EmailAddress,
    client: AddressKey,
) -> Result<(), ApiError> {
    let purpose = Purpose::Links;
    let request = MailRequest {
        service,
        purpose,
        client,
    };
    request.charge_client().await?;

    let service = Arc::clone(service);
    tokio::spawn(timeout(QUEUE_TIMEOUT, async move {
        let request = MailRequest {
            service: &service,
            purpose,
            client,
        };
        // Failures of the database and the SMTP server are logged where they occur.
        let _ = Box::pin(send(request, address)).await;
    }));
    Ok(())
}

async fn send(request: MailRequest<'_>, address: EmailAddress) -> Result<(), ApiError> {
    let service = request.service;
    let store = &service.store;
    let key = Recipient::address_key(&address, &service.secret);
    let mut ids = store
        .subscriptions_by_address(&key, MAX_SUBSCRIPTIONS)
        .await?;
    ids.sort_by_cached_key(|id| (matches!(id, SubscriptionId::Space(_)), id.to_string()));
    ids.dedup();
    let Some(mailer) = service.mailer.as_ref().filter(|_| !ids.is_empty()) else {
        return Ok(());
    };

    let _turn = mailer.link_sessions.acquire().await;
    let now = (service.clock)();
    let mut audience = Audience::Unknown;
    let mut links = Vec::new();
    for id in ids.iter().take(LINKS_PER_MAIL) {
        let subscription = store.subscription(id).await?;
        audience = audience.max(Audience::of(subscription.as_ref(), now));

        let recipients = store.recipients_of(id).await?;
        if let Some(row) = recipients.iter().find(|row| row.address_key == key) {
            let token = page_token(&row.id, now, &service.secret);
            links.push((*id, token.map_err(|_| ApiError::unavailable())?));
        }
    }

    let omitted = ids.len().saturating_sub(LINKS_PER_MAIL) as u64;
    let email = mailer.links(address, &links, omitted, &service.secret);
    let email = email.map_err(|_| ApiError::unavailable())?;
    request.send(mailer, email, Some(audience)).await
}
