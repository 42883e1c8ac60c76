//! Verifies the `Stripe-Signature` header: `t=<Unix seconds>,v1=<hex of HMAC-SHA256>`.

use aws_lc_rs::{constant_time, hmac};
use minca_record::hex;

use crate::providers::payments::{Webhook, WebhookError};

/// The largest difference between a signature's time and the host's clock.
const TOLERANCE_SECONDS: u64 = 300;

/// Accepts the webhook if any `v1` signature is valid and recent. The header has several signatures
/// while a secret is rotated.
pub(super) fn verify(webhook: &Webhook<'_>, secret: &str) -> Result<(), WebhookError> {
    let header = webhook.headers.get("stripe-signature");
    let header = header.and_then(|value| value.to_str().ok());
    let values = |prefix: &'static str| {
        let items = header.unwrap_or_default().split(',');
        items.filter_map(move |item| item.trim().strip_prefix(prefix))
    };
    let signed_at = values("t=").find_map(|text| text.parse::<u64>().ok());
    let signed_at = signed_at.ok_or(WebhookError::Signature)?;
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    mac.update(format!("{signed_at}.").as_bytes());
    mac.update(webhook.body);
    let expected = hex::encode(mac.sign().as_ref());
    let is_valid = |signature: &str| {
        constant_time::verify_slices_are_equal(signature.as_bytes(), expected.as_bytes()).is_ok()
    };
    if !values("v1=").any(is_valid) {
        return Err(WebhookError::Signature);
    }
    if signed_at.abs_diff(webhook.now) > TOLERANCE_SECONDS {
        return Err(WebhookError::Stale);
    }
    Ok(())
}
