//! How a call of the operator's is answered that isn't done: with why, as text.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use store::{ControlError, StoreError};
use utoipa::openapi::response::{Response as Described, ResponseBuilder};
use utoipa::openapi::{ContentBuilder, RefOr};
use utoipa::{IntoResponses, PartialSchema};

/// Why a call isn't done. What is said may name whom it is about: the operator alone reads it.
#[derive(Clone, Debug)]
pub(super) struct AdminError {
    pub(super) status: StatusCode,
    pub(super) why: String,
}

impl AdminError {
    pub(super) fn new(status: StatusCode, why: impl ToString) -> AdminError {
        AdminError {
            status,
            why: why.to_string(),
        }
    }

    /// What is asked is none.
    pub(super) fn invalid(why: impl ToString) -> AdminError {
        AdminError::new(StatusCode::UNPROCESSABLE_ENTITY, why)
    }

    /// What is asked about isn't here.
    pub(super) fn not_found(why: &str) -> AdminError {
        AdminError::new(StatusCode::NOT_FOUND, why)
    }

    /// The host can't do it now.
    pub(super) fn unavailable(why: impl ToString) -> AdminError {
        AdminError::new(StatusCode::SERVICE_UNAVAILABLE, why)
    }
}

impl From<StoreError> for AdminError {
    fn from(error: StoreError) -> AdminError {
        tracing::error!(%error, "the operator's call failed");
        AdminError::unavailable(error)
    }
}

impl From<ControlError> for AdminError {
    fn from(error: ControlError) -> AdminError {
        match error {
            ControlError::Store(error) => error.into(),
            _ => AdminError::unavailable(error),
        }
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        (self.status, format!("{}\n", self.why)).into_response()
    }
}

/// The same for all calls: what is asked wrongly is refused before a call's own code is reached.
impl IntoResponses for AdminError {
    fn responses() -> BTreeMap<String, RefOr<Described>> {
        let text = ContentBuilder::new().schema(Some(String::schema()));
        let text = text.build();
        let described = |(status, why): (&str, &str)| {
            let response = ResponseBuilder::new().description(why);
            let response = response.content("text/plain; charset=utf-8", text.clone());
            (status.to_owned(), response.build().into())
        };
        [
            ("401", "The token isn't shown. Says so."),
            (
                "4XX",
                "What is asked isn't here, or isn't understood. Says why.",
            ),
            ("5XX", "The host can't do it, or not now. Says why."),
        ]
        .map(described)
        .into()
    }
}
