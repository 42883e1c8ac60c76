//! Bearer authentication of the admin API.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use super::error::AdminError;

/// The bearer token that every request must carry.
#[derive(Clone)]
pub struct AdminToken(String);

impl AdminToken {
    /// Accepts requests that carry `token`, which must not be empty.
    pub fn new(token: String) -> AdminToken {
        AdminToken(token)
    }

    /// Compares in constant time.
    pub(super) fn equals(&self, presented: &str) -> bool {
        verify_slices_are_equal(presented.as_bytes(), self.0.as_bytes()).is_ok()
    }

    /// A MAC of `message` that every process of the host can compute.
    pub(super) fn sign(&self, message: &str) -> hmac::Tag {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        hmac::sign(&key, message.as_bytes())
    }

    fn matches(&self, headers: &HeaderMap) -> bool {
        let presented = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok());
        let presented = presented
            .and_then(|value| value.strip_prefix("Bearer "))
            .unwrap_or_default();
        self.equals(presented)
    }
}

/// Middleware that rejects a request without the token, before its body is read.
pub(super) async fn require_token(
    State(token): State<AdminToken>,
    request: Request,
    next: Next,
) -> Result<Response, AdminError> {
    if token.matches(request.headers()) {
        return Ok(next.run(request).await);
    }
    let message = "expected the bearer token that `holdfast admin-token` prints".to_owned();
    Err(AdminError::new(StatusCode::UNAUTHORIZED, message))
}
