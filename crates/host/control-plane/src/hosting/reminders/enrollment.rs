//! Double opt-in and unsubscribing.
//!
//! The host does not store a request for reminders until it is confirmed. Instead, the confirmation
//! link contains the encrypted request. Unconfirmed requests therefore do not count toward a
//! subscription's limit on addresses, and the response to a request reveals nothing about the
//! existing addresses. The confirmation and unsubscribe pages change state only on `POST`, because
//! mail scanners fetch every link.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use jobs::Error;
use limits::AddressKey;
use minca_hosting::document::BucketSecret;
use minca_hosting::reminder::{CONFIRMATION_TTL_SECONDS, EmailAddress};
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use serde::Deserialize;
use store::{Enrollment, RateLimit, RecipientLimits, RecordKey, StoreError};
use tokio::time::{Instant, timeout, timeout_at};

use crate::hosting::SubscriptionService;
use crate::hosting::response::ApiError;
use crate::smtp::{SmtpError, parse_address};
use crate::web::{Notice, page};
use backup::{Recipient, encrypt_document};

/// The URL paths of the confirmation link and the unsubscribe link in mails. The protocol's
/// reference implementation of a host uses the same paths, so the unsubscribe links that it sent
/// still work after a migration to Holdfast.
pub(in crate::hosting) const CONFIRM_PATH: &str = "/host/remind/confirm";
pub(in crate::hosting) const STOP_PATH: &str = "/host/remind/stop";

/// The daily limits on confirmation mails, across the cluster.
const MAILS_PER_CLIENT: u32 = 20;
const MAILS_PER_MAILBOX_AND_CLIENT: u32 = 5;
const MAILS_PER_MAILBOX: u32 = 15;
const MAILS_FOR_KNOWN_SUBSCRIPTIONS: u32 = 2_000;
/// The daily limit on confirmation mails for subscriptions that do not exist. Anyone can make up a
/// subscription id. With a single limit, such requests could use up the mails that existing
/// subscriptions need.
const MAILS_FOR_UNKNOWN_SUBSCRIPTIONS: u32 = 100;

/// The limits on a subscription's reminder addresses. Anyone can add an address to a self-funded
/// space's subscription, so one client may add only a few. When a limit is reached, new addresses
/// are refused and the confirmed ones stay.
const RECIPIENT_LIMITS: RecipientLimits = RecipientLimits {
    total: 100,
    per_source: 5,
};

/// How long a request waits for the SMTP server or the bucket. It is shorter than the 15 s after
/// which clients abandon a request, so that they still receive the response.
const TIMEOUT: Duration = Duration::from_secs(10);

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
    let client = client.site().address();
    let mailbox = address.mailbox();
    let secret = &*service.secret;
    if let Some(wait) = charge(service, &format!("remind from {client}"), MAILS_PER_CLIENT).await? {
        return Err(ApiError::too_many_requests(wait));
    }
    let (total, per_day) = match stored {
        // Accounts with an attached carry space have their own daily limits on confirmation mails.
        // Strangers cannot use up those limits, because a request for an account must be signed by
        // its subscriber.
        Some(found) if found.carry.is_some() && found.unpaid_from() > (service.clock)() => {
            ("remind total paying", MAILS_FOR_KNOWN_SUBSCRIPTIONS)
        }
        Some(found) if found.carry.is_some() => {
            ("remind total attached", MAILS_FOR_KNOWN_SUBSCRIPTIONS)
        }
        Some(_) => ("remind total known", MAILS_FOR_KNOWN_SUBSCRIPTIONS),
        None if service.policy().allowlist.is_some() => {
            let message = "this host sends reminders only to its subscribers: start using it first";
            return Err(ApiError::new(StatusCode::FORBIDDEN, message));
        }
        None => ("remind total unknown", MAILS_FOR_UNKNOWN_SUBSCRIPTIONS),
    };
    let Ok(_permit) = mailer.confirmation_sessions.try_acquire() else {
        let message = "the host is busy sending mail: try again later";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    };
    if let Some(wait) = charge(service, total, per_day).await? {
        return Err(ApiError::too_many_requests(wait));
    }
    let source = secret.keyed_hash(&format!("source {subscription} {client}"));
    let recipient = Recipient::new(subscription, address, base64url::encode(&source[..6]));
    let expires_at = (service.clock)().saturating_add(CONFIRMATION_TTL_SECONDS);
    let email = seal_request(&recipient, expires_at, secret)
        .and_then(|token| Ok(mailer.confirmation(&recipient, &token, secret)?))
        .map_err(|_| ApiError::unavailable())?;

    let deadline = Instant::now() + TIMEOUT;
    let session = timeout_at(deadline, mailer.smtp.connect()).await;
    let result = match session.unwrap_or(Err(SmtpError::Timeout)) {
        Err(error) => Err(error),
        Ok(mut session) => {
            // Count the request against the email address's limits only after connecting to the
            // SMTP server, so that retries during an outage of that server do not use up the
            // limits.
            let pair = format!("remind {mailbox} from {client}");
            if let Some(wait) = charge(service, &pair, MAILS_PER_MAILBOX_AND_CLIENT).await? {
                session.close().await;
                return Err(ApiError::too_many_requests(wait));
            }
            let wait = charge(service, &format!("remind {mailbox}"), MAILS_PER_MAILBOX).await?;
            if wait.is_some() {
                // Send nothing, but report success. A 429 would reveal that other clients recently
                // requested reminders for this email address.
                session.close().await;
                return Ok(());
            }
            let sent = timeout_at(deadline, session.send(email)).await;
            session.close().await;
            sent.unwrap_or(Err(SmtpError::Timeout))
        }
    };
    if let Some(metrics) = &service.metrics {
        metrics.record_mail("confirmation", &result);
    }
    match result {
        // Report success for a rejected recipient too, because an error would reveal which email
        // addresses exist.
        Ok(()) | Err(SmtpError::RecipientRejected) => Ok(()),
        Err(error) => {
            tracing::warn!(%error, "could not send a confirmation mail");
            let message = "the host cannot send mail at the moment: try again later";
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message))
        }
    }
}

/// Counts a request against a daily limit. Returns the time to wait if it is exceeded.
async fn charge(
    service: &SubscriptionService,
    name: &str,
    per_day: u32,
) -> Result<Option<Duration>, StoreError> {
    let store = &service.store;
    let key = service.secret.keyed_hash(name);
    let now = store.database_clock().await?;
    store
        .charge_rate_limit(&key, RateLimit::per_day(per_day), now)
        .await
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
                        timeout(TIMEOUT, Box::pin(confirm(service, id, &recipient))).await;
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
    recipient: &Recipient,
) -> Result<Page, Error> {
    if service
        .bucket
        .is_recipient_removed(&id, &service.secret)
        .await?
    {
        return Ok(Page::Invalid);
    }
    let row = recipient.to_row(id, recipient.seal(&id, &service.secret)?, &service.secret);
    Ok(
        match service.store.add_recipient(&row, RECIPIENT_LIMITS).await? {
            Enrollment::Listed(id) => {
                let record = RecordKey::recipient(&id);
                service.backups().back_up_record(&record).await?;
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
