//! Error responses of the admin API, in plain text.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use control_plane::billing::wallet::WalletError;
use store::{ControlError, Doubt, StoreError};
use utoipa::openapi::response::{Response as ResponseSpec, ResponseBuilder};
use utoipa::openapi::{ContentBuilder, RefOr};
use utoipa::{IntoResponses, PartialSchema};

use crate::explanation::ExplainError;

/// A failed admin request. The message may identify a user's account or space, because only
/// operators read it.
#[derive(Clone, Debug)]
pub struct AdminError {
    pub status: StatusCode,
    pub message: String,
}

impl AdminError {
    pub(super) fn new(status: StatusCode, message: impl ToString) -> AdminError {
        AdminError {
            status,
            message: message.to_string(),
        }
    }

    /// 422: an argument is invalid.
    pub fn invalid(message: impl ToString) -> AdminError {
        AdminError::new(StatusCode::UNPROCESSABLE_ENTITY, message)
    }

    /// 404: the resource does not exist.
    pub(super) fn not_found(message: &str) -> AdminError {
        AdminError::new(StatusCode::NOT_FOUND, message)
    }

    /// 409: the request does not fit the current state.
    pub(super) fn conflict(message: impl ToString) -> AdminError {
        AdminError::new(StatusCode::CONFLICT, message)
    }

    /// 503: a dependency has failed or is busy, so a retry may succeed.
    pub(super) fn unavailable(message: impl ToString) -> AdminError {
        AdminError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }
}

impl From<StoreError> for AdminError {
    fn from(error: StoreError) -> AdminError {
        tracing::error!(%error, "an admin request failed");
        AdminError::unavailable(error)
    }
}

impl From<Doubt> for AdminError {
    fn from(doubt: Doubt) -> AdminError {
        AdminError::unavailable(doubt)
    }
}

impl From<ControlError> for AdminError {
    fn from(error: ControlError) -> AdminError {
        match error {
            ControlError::Store(error) => error.into(),
            ControlError::UnknownSpace(_) => AdminError::new(StatusCode::NOT_FOUND, error),
            ControlError::Paused => AdminError::new(StatusCode::CONFLICT, error),
            _ => AdminError::unavailable(error),
        }
    }
}

impl From<ExplainError> for AdminError {
    fn from(error: ExplainError) -> AdminError {
        match error {
            ExplainError::Store(error) => error.into(),
            ExplainError::NotHosted => AdminError::new(StatusCode::NOT_FOUND, error),
            ExplainError::Damaged(_) => AdminError::unavailable(error),
        }
    }
}

impl From<WalletError> for AdminError {
    fn from(error: WalletError) -> AdminError {
        match error {
            WalletError::Store(error) => error.into(),
            WalletError::UnknownTransfer => AdminError::new(StatusCode::NOT_FOUND, error),
            WalletError::AlreadyAssigned(id) => AdminError::conflict(format!(
                "{error} to {id}: to move the money, deduct it there and credit the other subscription"
            )),
            _ => AdminError::unavailable(format!("{error}. It is safe to repeat the request")),
        }
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        (self.status, format!("{}\n", self.message)).into_response()
    }
}

/// Documents the same error responses for all routes in the OpenAPI document. A list for each
/// handler would be incomplete, because axum's extractors can reject any request before its handler
/// runs.
impl IntoResponses for AdminError {
    fn responses() -> BTreeMap<String, RefOr<ResponseSpec>> {
        let text = ContentBuilder::new().schema(Some(String::schema()));
        let text = text.build();
        let describe = |(status, message): (&str, &str)| {
            let response = ResponseBuilder::new().description(message);
            let response = response.content("text/plain; charset=utf-8", text.clone());
            (status.to_owned(), response.build().into())
        };
        [
            ("401", "The token is missing, wrong, expired or revoked."),
            ("403", "The token's role does not allow the request."),
            (
                "4XX",
                "The request is invalid, or the resource does not exist.",
            ),
            ("5XX", "The request failed; the body gives the cause."),
        ]
        .map(describe)
        .into()
    }
}
