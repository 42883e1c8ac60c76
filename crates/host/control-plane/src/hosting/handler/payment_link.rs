//! The encrypted tokens in a link to the payment page.
//!
//! The token `t` names the subscription. It never expires and may be passed on to whoever pays, so
//! it does not entitle its holder to see an account's balance or size. A mail adds the token `v`,
//! which does. Only the subscriber can add an address to an account, and `v` works only while that
//! address is enrolled.

use backup::encrypt_document;
use jobs::Error;
use minca_hosting::document::BucketSecret;
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;

const PAYEE_LABEL: &str = "payment link";
const VIEWER_LABEL: &str = "payment link viewer";

/// For how many days the link in a mail shows an account's balance and size.
pub(in crate::hosting) const VIEWER_TOKEN_DAYS: u64 = 30;

/// Returns the query string with which anyone can pay for the subscription `id`.
pub(super) fn shareable_query(id: &SubscriptionId, secret: &BucketSecret) -> Result<String, Error> {
    Ok(format!("t={}", seal(PAYEE_LABEL, &id.to_string(), secret)?))
}

/// Returns the query string for a mail about the subscription `id` that is sent to `recipient` at
/// `now`, in seconds since 1970.
pub(in crate::hosting) fn mail_query(
    id: &SubscriptionId,
    recipient: &ContentId,
    now: u64,
    secret: &BucketSecret,
) -> Result<String, Error> {
    let query = shareable_query(id, secret)?;
    if matches!(id, SubscriptionId::Space(_)) {
        // A self-funded space's balance and size are public.
        return Ok(query);
    }
    let expires_at = now.saturating_add(VIEWER_TOKEN_DAYS * 86_400);
    let viewer = seal(VIEWER_LABEL, &format!("{expires_at} {recipient}"), secret)?;
    Ok(format!("{query}&v={viewer}"))
}

/// Returns the subscription that the token `t` names, or `None` if the token is forged.
pub(super) fn open_payee(token: &str, secret: &BucketSecret) -> Option<SubscriptionId> {
    SubscriptionId::parse(&open(PAYEE_LABEL, token, secret)?).ok()
}

/// Returns the recipient to whom the token `v` was sent, or `None` if the token is forged or has
/// expired at `now`, in seconds since 1970.
pub(super) fn open_viewer(token: &str, now: u64, secret: &BucketSecret) -> Option<ContentId> {
    let text = open(VIEWER_LABEL, token, secret)?;
    let (expires_at, recipient) = text.split_once(' ')?;
    let expires_at: u64 = expires_at.parse().ok()?;
    ContentId::parse(recipient)
        .ok()
        .filter(|_| now < expires_at)
}

fn seal(label: &str, text: &str, secret: &BucketSecret) -> Result<String, Error> {
    let sealed = encrypt_document(secret, label, text.as_bytes())?;
    Ok(base64url::encode(&sealed))
}

fn open(label: &str, token: &str, secret: &BucketSecret) -> Option<String> {
    let sealed = base64url::decode(token).ok()?;
    String::from_utf8(secret.decrypt(label, &sealed)?).ok()
}
