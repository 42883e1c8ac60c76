//! The paths of the pages, and the encrypted tokens in the links to them.
//!
//! - The payment page's `t` names a subscription. It never expires, and may be passed on to a
//!   payer.
//! - The payment page's `v` also shows an account's balance and size. Only the subscriber gets it.
//! - The token of a subscription's page allows cancelling, so reminders never contain it.
//!
//! The last two work only while the address to which they were mailed stays confirmed.

use axum::http::{HeaderMap, HeaderValue, header};
use backup::{Recipient, encrypt_document};
use billing::document::BucketSecret;
use billing::reader::Reader;
use billing::reminder::Progress;
use jobs::Error;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::file_name::encode_uri_component;
use serde::Deserialize;

pub(crate) const SUBSCRIPTION_PATH: &str = "/host/subscription";
pub(crate) const RETURN_PATH: &str = "/host/paid";
pub(crate) const PAY_PATH: &str = "/host/pay";

/// The URL paths of the confirmation link and the unsubscribe link in mails. The protocol's
/// reference implementation of a host uses the same paths, so the unsubscribe links that it sent
/// still work after a migration to Holdfast.
pub(crate) const CONFIRM_PATH: &str = "/host/remind/confirm";
pub(crate) const STOP_PATH: &str = "/host/remind/stop";

const PAYEE_LABEL: &str = "payment link";
const VIEWER_LABEL: &str = "payment link viewer";
const PAGE_LABEL: &str = "subscription page";
const CONFIRMATION_LABEL: &str = "reminder confirmation";
const CHECKOUT_LABEL: &str = "payment link checkout";

/// Ends the request in a confirmation link if the address was given at a checkout.
const PAYER_MARK: &str = " payer";

/// The cookie that keeps the token `v` in the subscriber's browser during a checkout.
const VIEWER_COOKIE: &str = "holdfast_viewer=";

/// For how long the page offers a checkout page that it has opened. Stripe's expire after a day.
const CHECKOUT_SECONDS: u64 = 23 * 3_600;

/// For how many days the link in a mail shows an account's balance and size.
pub(crate) const VIEWER_TOKEN_DAYS: u64 = 30;

/// For how long the link to a subscription's page works.
const PAGE_SECONDS: u64 = 3_600;

/// The query string of the payment page, and of the return from a checkout.
#[derive(Default, Deserialize)]
pub(crate) struct Link {
    pub(crate) t: Option<String>,
    pub(crate) v: Option<String>,
    pub(crate) space: Option<String>,
    /// The amount with which the form starts.
    pub(crate) amount: Option<String>,
    /// The payment page reads a token of [`seal_checkout`] here. The return page reads Stripe's id.
    pub(crate) checkout: Option<String>,
    pub(crate) cancelled: Option<String>,
}

impl Link {
    /// The part of the query that names the payee, if any. A checkout page may be passed on, so
    /// its links get only this part.
    pub(crate) fn payee_query(&self) -> Option<String> {
        let space = self.space.as_ref().map(|space| ("space", space));
        let (name, value) = space.or(self.t.as_ref().map(|token| ("t", token)))?;
        Some(format!("{name}={}", encode_uri_component(value)))
    }

    /// Like [`Link::payee_query`], with the token `v`.
    pub(crate) fn own_query(&self) -> String {
        let viewer = self
            .v
            .iter()
            .map(|token| format!("&v={}", encode_uri_component(token)));
        self.payee_query().into_iter().chain(viewer).collect()
    }

    /// The `Set-Cookie` header that keeps the token `v`, for a host at `origin`.
    pub(crate) fn viewer_cookie(&self, origin: &str) -> Option<HeaderValue> {
        let token = encode_uri_component(self.v.as_ref()?);
        let secure = if origin.starts_with("https:") {
            "; Secure"
        } else {
            ""
        };
        let cookie = format!(
            "{VIEWER_COOKIE}{token}; Path={PAY_PATH}; Max-Age={CHECKOUT_SECONDS}; HttpOnly; \
             SameSite=Lax{secure}"
        );
        cookie.try_into().ok()
    }

    /// Takes the token `v` from its cookie, if this is the link back from a checkout page.
    pub(crate) fn restore_viewer(&mut self, headers: &HeaderMap) {
        if self.cancelled.is_none() || self.v.is_some() {
            return;
        }

        let lines = headers.get_all(header::COOKIE).into_iter();
        let mut cookies = lines.flat_map(|line| line.to_str().unwrap_or_default().split(';'));
        let token = cookies.find_map(|cookie| cookie.trim().strip_prefix(VIEWER_COOKIE));
        self.v = token.map(str::to_owned);
    }
}

/// Encrypts the checkout page's `url` for the redirect to the payment page of `id`, so that nobody
/// can make that page link to another site. `now` is in seconds since 1970.
pub(crate) fn seal_checkout(
    id: &SubscriptionId,
    (amount, url): (Money, &str),
    now: u64,
    secret: &BucketSecret,
) -> Result<String, Error> {
    let text = format!("{} {amount} {url}", now.saturating_add(CHECKOUT_SECONDS));
    seal(&format!("{CHECKOUT_LABEL} {id}"), &text, secret)
}

/// The inverse of [`seal_checkout`]. Returns `None` if the token is forged or has expired.
pub(crate) fn open_checkout(
    id: &SubscriptionId,
    token: &str,
    now: u64,
    secret: &BucketSecret,
) -> Option<(Money, String)> {
    let (_, rest) = open_unexpired(&format!("{CHECKOUT_LABEL} {id}"), token, now, secret)?;
    let (amount, url) = rest.split_once(' ')?;
    Some((Money::parse_payment(amount).ok()?, url.to_owned()))
}

/// Returns the query string with which anyone can pay for the subscription `id`.
pub(crate) fn shareable_query(id: &SubscriptionId, secret: &BucketSecret) -> Result<String, Error> {
    Ok(format!("t={}", seal(PAYEE_LABEL, &id.to_string(), secret)?))
}

/// Returns the query string for a mail about the subscription `id` that is sent to `recipient` at
/// `now`, in seconds since 1970.
pub(crate) fn mail_query(
    id: &SubscriptionId,
    (recipient, reader): (&ContentId, Reader),
    now: u64,
    secret: &BucketSecret,
) -> Result<String, Error> {
    if reader != Reader::Subscriber {
        return shareable_query(id, secret);
    }

    let viewer = Holder {
        recipient: *recipient,
        expires_at: now.saturating_add(VIEWER_TOKEN_DAYS * 86_400),
    };
    viewer.payment_query(id, secret)
}

/// Returns the token of the subscription's page for a mail that is sent to `recipient` at `now`.
pub(crate) fn page_token(
    recipient: &ContentId,
    now: u64,
    secret: &BucketSecret,
) -> Result<String, Error> {
    let holder = Holder {
        recipient: *recipient,
        expires_at: now.saturating_add(PAGE_SECONDS),
    };
    holder.seal(PAGE_LABEL, secret)
}

/// To whom a token was mailed, and until when it works, in seconds since 1970.
pub(crate) struct Holder {
    pub(crate) recipient: ContentId,
    expires_at: u64,
}

impl Holder {
    /// Opens the token `v`. Returns `None` if it is forged or has expired at `now`.
    pub(crate) fn of_viewer(token: &str, now: u64, secret: &BucketSecret) -> Option<Holder> {
        Holder::open(VIEWER_LABEL, token, now, secret)
    }

    /// Opens the token in a link to a subscription's page. Returns `None` if it is forged or has
    /// expired at `now`.
    pub(crate) fn of_page(token: &str, now: u64, secret: &BucketSecret) -> Option<Holder> {
        Holder::open(PAGE_LABEL, token, now, secret)
    }

    /// Returns the query string of a link to the payment page of `id`. For an account, it includes
    /// the token `v`, which reveals the balance and size until this holder's `expires_at`.
    pub(crate) fn payment_query(
        &self,
        id: &SubscriptionId,
        secret: &BucketSecret,
    ) -> Result<String, Error> {
        let query = shareable_query(id, secret)?;
        if matches!(id, SubscriptionId::Space(_)) {
            // A self-funded space's balance and size are public.
            return Ok(query);
        }
        Ok(format!("{query}&v={}", self.seal(VIEWER_LABEL, secret)?))
    }

    fn seal(&self, label: &str, secret: &BucketSecret) -> Result<String, Error> {
        let text = format!("{} {}", self.expires_at, self.recipient);
        seal(label, &text, secret)
    }

    fn open(label: &str, token: &str, now: u64, secret: &BucketSecret) -> Option<Holder> {
        let (expires_at, recipient) = open_unexpired(label, token, now, secret)?;
        Some(Holder {
            recipient: ContentId::parse(&recipient).ok()?,
            expires_at,
        })
    }
}

/// Returns the subscription that the token `t` names, or `None` if the token is forged.
pub(crate) fn open_payee(token: &str, secret: &BucketSecret) -> Option<SubscriptionId> {
    SubscriptionId::parse(&open(PAYEE_LABEL, token, secret)?).ok()
}

/// Encrypts a request for reminders into the token of its confirmation link. The plaintext is not
/// JSON, to keep the link short.
pub(crate) fn seal_request(
    recipient: &Recipient,
    expires_at: u64,
    secret: &BucketSecret,
) -> Result<String, Error> {
    let address = recipient.address.as_str();
    let mark = if recipient.progress.is_payer() {
        PAYER_MARK
    } else {
        ""
    };
    let text = format!(
        "{expires_at} {} {} {address}{mark}",
        recipient.source, recipient.subscription
    );
    seal(CONFIRMATION_LABEL, &text, secret)
}

/// Decrypts a confirmation token, and returns the recipient's id and the recipient. Returns `None`
/// if the token is forged or expired.
pub(crate) fn open_request(
    token: &str,
    secret: &BucketSecret,
    now: u64,
) -> Option<(ContentId, Recipient)> {
    let (_, text) = open_unexpired(CONFIRMATION_LABEL, token, now, secret)?;
    let of_payer = text.strip_suffix(PAYER_MARK);
    let fields: Vec<_> = of_payer.unwrap_or(&text).split(' ').collect();
    let [source, subscription, address] = fields[..] else {
        return None;
    };

    let mut recipient = Recipient::new(
        SubscriptionId::parse(subscription).ok()?,
        address.to_owned().try_into().ok()?,
        source.to_owned(),
    );
    if of_payer.is_some() {
        recipient.progress = Progress::of_payer();
    }
    Some((ContentId::of(&base64url::decode(token).ok()?), recipient))
}

/// Appends a checksum to an unsubscribe token. Without one, a mistyped link would look like a link
/// that has already been used.
pub(crate) fn with_checksum(token: &str, secret: &BucketSecret) -> String {
    let checksum = secret.keyed_hash(&format!("unsubscribe checksum {token}"));
    format!("{token}{}", base64url::encode(&checksum[..9]))
}

fn seal(label: &str, text: &str, secret: &BucketSecret) -> Result<String, Error> {
    let sealed = encrypt_document(secret, label, text.as_bytes())?;
    Ok(base64url::encode(&sealed))
}

fn open(label: &str, token: &str, secret: &BucketSecret) -> Option<String> {
    let sealed = base64url::decode(token).ok()?;
    String::from_utf8(secret.decrypt(label, &sealed)?).ok()
}

/// Opens a token whose text starts with its expiry time. Returns that time and the rest.
fn open_unexpired(
    label: &str,
    token: &str,
    now: u64,
    secret: &BucketSecret,
) -> Option<(u64, String)> {
    let text = open(label, token, secret)?;
    let (expires_at, rest) = text.split_once(' ')?;
    let expires_at = expires_at.parse().ok()?;
    (now < expires_at).then(|| (expires_at, rest.to_owned()))
}
