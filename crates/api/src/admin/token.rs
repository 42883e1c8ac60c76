//! The token that every call of the operator shows.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use minca_record::base64url;

use super::error::AdminError;

/// The token's file in the data folder.
pub const TOKEN_FILE: &str = "admin.token";

/// Beside it, the address that calls go to: for as long as a host runs, or until the next one does where
/// it was killed.
pub const ADDRESS_FILE: &str = "admin.address";

/// What a call must show. Drawn anew at every start.
#[derive(Clone)]
pub struct AdminToken(String);

impl AdminToken {
    /// Encodes `secret` as a token.
    pub fn new(secret: [u8; 32]) -> AdminToken {
        AdminToken(base64url::encode(&secret))
    }

    /// The bearer token.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a request shows it. Compared in a time that tells nothing.
    fn is_shown(&self, headers: &HeaderMap) -> bool {
        let shown = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok());
        let shown = shown
            .and_then(|value| value.strip_prefix("Bearer "))
            .unwrap_or_default();
        let differences = shown
            .bytes()
            .zip(self.0.bytes())
            .fold(0, |sum, (a, b)| sum | (a ^ b));
        shown.len() == self.0.len() && differences == 0
    }
}

/// Refuses a call without the token, before anything of its body is read.
pub(super) async fn check(
    State(token): State<AdminToken>,
    request: Request,
    next: Next,
) -> Result<Response, AdminError> {
    if token.is_shown(request.headers()) {
        return Ok(next.run(request).await);
    }
    let why = format!("expected the token of the data folder's {TOKEN_FILE} as a bearer");
    Err(AdminError::new(StatusCode::UNAUTHORIZED, why))
}
