//! The pages that preview and confirm the erasure of a subscription.

use std::sync::Arc;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{Redirect, Response};
use axum::{Extension, Form, Json};
use control_plane::web::page;

use super::{Admin, AdminError, ConfirmationPage, Layout};
use crate::{ErasureRequest, erasure};

pub(super) async fn show(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    id: Path<String>,
) -> Result<Response, AdminError> {
    let Json(preview) = erasure::preview_erasure(admin, id).await?;
    let first = preview.subscriptions.first().map_or("", String::as_str);
    let confirmation = ConfirmationPage {
        layout,
        title: "Erase this subscription?",
        effects: preview.effects(),
        back: format!("/console/subscriptions/{first}"),
        warnings: preview.warnings,
        fields: vec![("confirmation", preview.confirmation)],
        button: "Erase for good",
    };
    Ok(page(StatusCode::OK, &confirmation))
}

pub(super) async fn submit(
    admin: Extension<Arc<Admin>>,
    id: Path<String>,
    Form(request): Form<ErasureRequest>,
) -> Result<Redirect, AdminError> {
    drop(erasure::erase(admin, id, Json(request)).await?);
    Ok(Redirect::to("/console/subscriptions?erased=true"))
}
