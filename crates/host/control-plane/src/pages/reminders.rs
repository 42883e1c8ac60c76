//! The pages on which a recipient confirms an address for reminders, or unsubscribes it.
//!
//! The host does not store a request for reminders until it is confirmed. Instead, the confirmation
//! link contains the encrypted request. Unconfirmed requests therefore do not count toward a
//! subscription's limit on addresses, and the response to a request reveals nothing about the
//! existing addresses. The confirmation and unsubscribe pages change state only on `POST`, because
//! mail scanners fetch every link.

use axum::http::{Method, StatusCode};
use axum::response::Response;
use backup::Recipient;
use billing::document::BucketSecret;
use billing::reminder::{EmailAddress, Progress};
use jobs::Error;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{Enrollment, RecipientLimits, RecordKey};
use tokio::time::timeout;

use super::{Notice, page};
use crate::billing::SubscriptionService;
use crate::links::{CONFIRM_PATH, open_request, with_checksum};
use crate::mail::TIMEOUT;

/// The limits on a subscription's reminder addresses. Anyone can add an address to a self-funded
/// space's subscription, so one client may add only a few. When a limit is reached, new addresses
/// are refused and the confirmed ones stay.
const RECIPIENT_LIMITS: RecipientLimits = RecipientLimits {
    total: 100,
    per_source: 5,
};

/// When reminders are sent, as the pages say it.
const WHEN: &str = "before the paid time runs out, hosting ends or data is deleted";

/// The token of an unsubscribe link.
struct Unsubscription<'a> {
    token: &'a str,
    has_checksum: bool,
}

impl Unsubscription<'_> {
    /// Also accepts a token without a checksum: that of an older mail, which has 24 characters, or
    /// that of the protocol's reference implementation, which has 32.
    fn parse<'a>(text: &'a str, secret: &BucketSecret) -> Option<Unsubscription<'a>> {
        let checked = text
            .get(..24)
            .filter(|token| with_checksum(token, secret) == text);
        let unchecked = matches!(text.len(), 24 | 32).then_some(text);
        Some(Unsubscription {
            token: checked.or(unchecked)?,
            has_checksum: checked.is_some(),
        })
    }

    fn key(&self) -> ContentId {
        ContentId::of(self.token.as_bytes())
    }

    async fn address(&self, service: &SubscriptionService) -> Option<EmailAddress> {
        let row = service.store.recipient_to_unsubscribe(&self.key()).await;
        let row = row.ok()??;
        Some(Recipient::open(&row.id, &row.sealed, &service.secret)?.address)
    }
}

/// The pages behind the links in mails.
enum Page {
    Confirm(EmailAddress),
    Confirmed,
    Full,
    Invalid,
    InvalidStop,
    /// The address is `None` if it is not confirmed, or is already removed.
    Stop(Option<EmailAddress>),
    Stopped,
    Unavailable,
}

/// Serves the confirmation page at [`CONFIRM_PATH`], and the unsubscribe page at any other path.
pub(super) async fn serve_page(
    service: &SubscriptionService,
    host_name: &str,
    method: &Method,
    uri: &axum::http::Uri,
) -> Response {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let token = parameters.find_map(|parameter| parameter.strip_prefix("t="));
    let is_post = method == Method::POST;
    let shown = match (uri.path(), token) {
        (CONFIRM_PATH, Some(token)) => {
            match open_request(token, &service.secret, (service.clock)()) {
                Some((id, recipient)) if is_post => {
                    let confirmed =
                        timeout(TIMEOUT, Box::pin(confirm(service, id, recipient))).await;
                    confirmed.unwrap_or_else(|elapsed| Err(elapsed.into()))
                }
                Some((_, recipient)) => Ok(Page::Confirm(recipient.address)),
                None => Ok(Page::Invalid),
            }
        }
        (_, Some(token)) => match Unsubscription::parse(token, &service.secret) {
            Some(request) if is_post => Box::pin(unsubscribe(service, request)).await,
            Some(request) => Ok(Page::Stop(request.address(service).await)),
            None => Ok(Page::InvalidStop),
        },
        _ => Ok(Page::Invalid),
    };

    let shown = shown.unwrap_or_else(|error| {
        tracing::warn!(%error, "could not change a reminder address");
        Page::Unavailable
    });
    shown.render(host_name)
}

async fn confirm(
    service: &SubscriptionService,
    id: ContentId,
    mut recipient: Recipient,
) -> Result<Page, Error> {
    let secret = &*service.secret;
    if service.bucket.is_recipient_removed(&id, secret).await? {
        return Ok(Page::Invalid);
    }

    let account = &recipient.subscription;
    let is_payer = recipient.progress.is_payer();
    let rows = service.store.recipients_of(account).await?;
    let mut has_others = false;
    if is_payer {
        // The subscription may have been erased since the checkout.
        if service
            .store
            .subscription_revision(account)
            .await?
            .is_none()
        {
            return Ok(Page::Invalid);
        }
        let own_key = Recipient::address_key(&recipient.address, &service.secret);
        if rows.iter().any(|row| row.address_key == own_key) {
            return Ok(Page::Confirmed);
        }
    } else if matches!(account, SubscriptionId::Account(_)) {
        let mut earlier = Vec::new();
        let mut keys = vec![*account];
        if let Some(stored) = service.store.subscription(account).await? {
            let others = service.ledgers().stored_keys(&stored).await?;
            for key in others.into_iter().chain([stored]) {
                keys.extend((key.id != *account).then_some(key.id));
                earlier.extend(key.lifecycle.actions);
            }
        }
        for key in &keys {
            let known = service.recipients_of(key).await?;
            has_others |= known
                .iter()
                .any(|other| !other.progress.is_payer() && other.address != recipient.address);
        }
        recipient.progress = Progress::new(&id, &earlier, has_others);
    }

    let row = recipient.to_row(id, recipient.seal(&id, secret)?, secret);
    Ok(
        match service.store.add_recipient(&row, RECIPIENT_LIMITS).await? {
            Enrollment::Listed(listed) => {
                // Announce the address now, or its owner could remove it before the job tells the
                // others.
                if has_others && listed == id {
                    let now = (service.clock)();
                    service
                        .ledgers()
                        .announce_address(account, &id, now)
                        .await?;
                }
                let record = RecordKey::recipient(&listed);
                service.backups().back_up_record(&record).await?;

                // The subscriber's own address replaces the same one from a checkout.
                let payer_key = Recipient::payer_key(&recipient.address, &service.secret);
                for row in rows
                    .iter()
                    .filter(|row| !is_payer && row.address_key == payer_key)
                {
                    service.store.remove_recipients(&row.id).await?;
                    service
                        .backups()
                        .back_up_record(&RecordKey::recipient(&row.id))
                        .await?;
                }
                Page::Confirmed
            }
            Enrollment::Full => Page::Full,
            Enrollment::Removed => Page::Invalid,
        },
    )
}

async fn unsubscribe(
    service: &SubscriptionService,
    request: Unsubscription<'_>,
) -> Result<Page, Error> {
    let removed = service.store.remove_recipients(&request.key()).await?;
    if removed.is_empty() && !request.has_checksum {
        return Ok(Page::InvalidStop);
    }
    for id in removed {
        let record = RecordKey::recipient(&id);
        // Ignore a failed backup of the removal. The address already gets no more mail, and the
        // leader retries the backup and reports any failure.
        let _ = timeout(TIMEOUT, service.backups().back_up_record(&record)).await;
    }
    Ok(Page::Stopped)
}

impl Page {
    fn render(&self, host_name: &str) -> Response {
        let show = |status, title, text: &str, button| {
            let notice = Notice {
                host_name,
                title,
                text,
                button,
                contact: "",
            };
            page(status, &notice)
        };
        match self {
            Page::Confirm(address) => {
                let text = format!("We will email {} {WHEN}.", address.as_str());
                let button = Some("Turn on reminders");
                show(StatusCode::OK, "Turn on reminders?", &text, button)
            }
            Page::Confirmed => {
                let text =
                    format!("We will email you {WHEN}. Every reminder has a link that stops them.");
                show(StatusCode::OK, "Reminders are on", &text, None)
            }
            Page::Full => {
                let text = "Too many addresses already get these reminders, in total or from your network. Unsubscribe one of them, then open this link again.";
                show(StatusCode::CONFLICT, "Too many addresses", text, None)
            }
            Page::Invalid => {
                let text = "It has expired or is incomplete. Open the whole link from the email, or ask for reminders again in your app, which may offer them only on a paid plan.";
                show(StatusCode::NOT_FOUND, "This link does not work", text, None)
            }
            Page::InvalidStop => {
                let text = "Nothing was changed. If you still get reminders, open the whole link from the latest one.";
                show(StatusCode::NOT_FOUND, "This link is not valid", text, None)
            }
            Page::Stop(address) => {
                let address = address.as_ref().map_or("you", EmailAddress::as_str);
                let text = format!(
                    "We will no longer email {address} {WHEN}. Hosting itself is not affected."
                );
                let button = Some("Stop reminders");
                show(StatusCode::OK, "Stop reminders?", &text, button)
            }
            Page::Stopped => {
                let text = "You will get no more of these emails. You can turn them on again in your app, which may offer them only on a paid plan.";
                show(StatusCode::OK, "Reminders are off", text, None)
            }
            Page::Unavailable => {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                let text = "The host is temporarily unavailable.";
                show(status, "Please try again", text, Some("Try again"))
            }
        }
    }
}
