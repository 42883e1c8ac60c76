//! Double opt-in and unsubscribing.
//!
//! The host does not store a request for reminders until it is confirmed. Instead, the confirmation
//! link contains the encrypted request. Unconfirmed requests therefore do not count toward a
//! subscription's limit on addresses, and the response to a request reveals nothing about the
//! existing addresses. The confirmation and unsubscribe pages change state only on `POST`, because
//! mail scanners fetch every link.

use axum::http::{Method, StatusCode};
use axum::response::Response;
use jobs::Error;
use limits::AddressKey;
use minca_hosting::actions::Action;
use minca_hosting::document::BucketSecret;
use minca_hosting::lifecycle::Lifecycle;
use minca_hosting::reminder::{CONFIRMATION_TTL_SECONDS, EmailAddress, Progress};
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use serde::Deserialize;
use store::{Enrollment, RecipientLimits, RecordKey};
use tokio::time::timeout;

use super::requested::{Audience, MailRequest, Purpose, TIMEOUT};
use crate::hosting::SubscriptionService;
use crate::hosting::response::ApiError;
use crate::hosting::service::Ledgers;
use crate::smtp::parse_address;
use crate::web::{Notice, page};
use backup::{Recipient, encrypt_document};

/// The URL paths of the confirmation link and the unsubscribe link in mails. The protocol's
/// reference implementation of a host uses the same paths, so the unsubscribe links that it sent
/// still work after a migration to Holdfast.
pub(in crate::hosting) const CONFIRM_PATH: &str = "/host/remind/confirm";
pub(in crate::hosting) const STOP_PATH: &str = "/host/remind/stop";

/// The limits on a subscription's reminder addresses. Anyone can add an address to a self-funded
/// space's subscription, so one client may add only a few. When a limit is reached, new addresses
/// are refused and the confirmed ones stay.
const RECIPIENT_LIMITS: RecipientLimits = RecipientLimits {
    total: 100,
    per_source: 5,
};

const TOKEN_LABEL: &str = "reminder confirmation";

#[derive(Deserialize)]
struct RequestBody {
    email: String,
}

/// Handles `POST …/remind`: mails a confirmation link to the address in `body`.
pub(in crate::hosting) async fn request(
    service: &SubscriptionService,
    subscription: SubscriptionId,
    client: AddressKey,
    body: &[u8],
) -> Result<(), ApiError> {
    let stored = service.store.subscription(&subscription).await?;
    let is_offered = matches!(subscription, SubscriptionId::Account(_))
        || service.policy().allows_space(stored.as_ref());
    let Some(mailer) = service.mailer.as_ref().filter(|_| is_offered) else {
        return Err(ApiError::new(
            StatusCode::NOT_FOUND,
            "this host sends no reminders",
        ));
    };
    let body: RequestBody = serde_json::from_slice(body).map_err(|_| {
        ApiError::new(
            StatusCode::BAD_REQUEST,
            "expected a JSON object with the string `email`",
        )
    })?;
    let address = parse_address(&body.email)
        .map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error))?;

    let request = MailRequest {
        service,
        purpose: Purpose::Confirmation,
        client,
    };
    request.charge_client().await?;
    if stored.is_none() && service.policy().allowlist.is_some() {
        let message = "this host sends reminders only to its subscribers: start using it first";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let Ok(_permit) = mailer.confirmation_sessions.try_acquire() else {
        let message = "the host is busy sending mail: try again later";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    };
    let now = (service.clock)();
    let audience = Audience::of(stored.as_ref(), now);
    request.charge_total(audience).await?;

    let secret = &*service.secret;
    let client = client.site().address();
    let source = secret.keyed_hash(&format!("source {subscription} {client}"));
    let recipient = Recipient::new(subscription, address, base64url::encode(&source[..6]));
    let expires_at = now.saturating_add(CONFIRMATION_TTL_SECONDS);
    let email = seal_request(&recipient, expires_at, secret)
        .and_then(|token| Ok(mailer.confirmation(&recipient, &token, secret)?))
        .map_err(|_| ApiError::unavailable())?;
    request.send(mailer, email, None).await
}

/// Encrypts a request for reminders into the token of its confirmation link. The plaintext is not
/// JSON, to keep the link short.
fn seal_request(
    recipient: &Recipient,
    expires_at: u64,
    secret: &BucketSecret,
) -> Result<String, Error> {
    let Recipient {
        subscription,
        address,
        source,
        ..
    } = recipient;
    let text = format!("{expires_at} {source} {subscription} {}", address.as_str());
    Ok(base64url::encode(&encrypt_document(
        secret,
        TOKEN_LABEL,
        text.as_bytes(),
    )?))
}

/// Decrypts a confirmation token, and returns the recipient's id and the recipient. Returns `None`
/// if the token is forged or expired.
fn open_request(token: &str, secret: &BucketSecret, now: u64) -> Option<(ContentId, Recipient)> {
    let sealed = base64url::decode(token).ok()?;
    let text = String::from_utf8(secret.decrypt(TOKEN_LABEL, &sealed)?).ok()?;
    let [expires_at, source, subscription, address] = text.split(' ').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let recipient = Recipient::new(
        SubscriptionId::parse(subscription).ok()?,
        address.to_owned().try_into().ok()?,
        source.to_owned(),
    );
    (now < expires_at.parse().ok()?).then(|| (ContentId::of(&sealed), recipient))
}

/// Appends a checksum to an unsubscribe token. Without one, a mistyped link would look like a link
/// that has already been used.
pub(super) fn with_checksum(token: &str, secret: &BucketSecret) -> String {
    let checksum = secret.keyed_hash(&format!("unsubscribe checksum {token}"));
    format!("{token}{}", base64url::encode(&checksum[..9]))
}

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
        let row = service
            .store
            .recipient_to_unsubscribe(&self.key())
            .await
            .ok()??;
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
    /// The address is unknown if it is not confirmed, or already removed.
    Stop(Option<EmailAddress>),
    Stopped,
    Unavailable,
}

/// Serves [`CONFIRM_PATH`] or [`STOP_PATH`].
pub(in crate::hosting) async fn serve_page(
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
    if service
        .bucket
        .is_recipient_removed(&id, &service.secret)
        .await?
    {
        return Ok(Page::Invalid);
    }

    let account = &recipient.subscription;
    let mut has_others = false;
    if matches!(account, SubscriptionId::Account(_)) {
        let stored = service.store.subscription(account).await?;
        let earlier = stored.map(|found| found.lifecycle.actions);
        has_others = !service.store.recipients_of(account).await?.is_empty();
        recipient.progress = Progress::new(&id, &earlier.unwrap_or_default(), has_others);
    }

    let row = recipient.to_row(id, recipient.seal(&id, &service.secret)?, &service.secret);
    Ok(
        match service.store.add_recipient(&row, RECIPIENT_LIMITS).await? {
            Enrollment::Listed(listed) => {
                // The reminder job would do this too, but the address could be gone by then.
                if has_others && listed == id {
                    announce(&service.ledgers(), account, &id, (service.clock)()).await?;
                }
                let record = RecordKey::recipient(&listed);
                service.backups().back_up_record(&record).await?;
                Page::Confirmed
            }
            Enrollment::Full => Page::Full,
            Enrollment::Removed => Page::Invalid,
        },
    )
}

/// Records that `account` has the new address `id`, so that its other addresses are told.
pub(super) async fn announce(
    ledgers: &Ledgers<'_>,
    account: &SubscriptionId,
    id: &ContentId,
    now: u64,
) -> Result<(), Error> {
    let action = Action {
        at: now,
        recipient: id.to_string(),
        cancelled: None,
    };
    let record = |lifecycle: &mut Lifecycle| lifecycle.record_action(&action);
    ledgers.update_lifecycle(account, record).await?;
    Ok(())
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
        let question;
        let (status, title, text, button) = match self {
            Page::Confirm(address) => {
                question = format!(
                    "We will email {} before the paid time runs out, hosting ends or data is deleted.",
                    address.as_str()
                );
                (
                    StatusCode::OK,
                    "Turn on reminders?",
                    &*question,
                    Some("Turn on reminders"),
                )
            }
            Page::Confirmed => (
                StatusCode::OK,
                "Reminders are on",
                "We will email you before the paid time runs out, hosting ends or data is deleted. Every reminder has a link that stops them.",
                None,
            ),
            Page::Full => (
                StatusCode::CONFLICT,
                "Too many addresses",
                "Too many addresses already get these reminders, in total or from your network. Unsubscribe one of them, then open this link again.",
                None,
            ),
            Page::Invalid => (
                StatusCode::NOT_FOUND,
                "This link does not work",
                "It has expired or is incomplete. Open the whole link from the email, or ask for reminders again in your app, which may offer them only on a paid plan.",
                None,
            ),
            Page::InvalidStop => (
                StatusCode::NOT_FOUND,
                "This link is not valid",
                "Nothing was changed. If you still get reminders, open the whole link from the latest one.",
                None,
            ),
            Page::Stop(address) => {
                question = format!(
                    "We will no longer email {} before the paid time runs out, hosting ends or data is deleted. Hosting itself is not affected.",
                    address.as_ref().map_or("you", EmailAddress::as_str)
                );
                (
                    StatusCode::OK,
                    "Stop reminders?",
                    &*question,
                    Some("Stop reminders"),
                )
            }
            Page::Stopped => (
                StatusCode::OK,
                "Reminders are off",
                "You will get no more of these emails. You can turn them on again in your app, which may offer them only on a paid plan.",
                None,
            ),
            Page::Unavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "Please try again",
                "The host is temporarily unavailable.",
                Some("Try again"),
            ),
        };

        page(
            status,
            &Notice {
                host_name,
                title,
                text,
                button,
                contact: "",
            },
        )
    }
}
