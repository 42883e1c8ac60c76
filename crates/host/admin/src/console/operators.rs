//! The page on which an admin issues and revokes operators' tokens.

use std::sync::Arc;

use askama::Template;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form, Json};
use control_plane::web::{FormatNumber, page};
use serde::Deserialize;

use super::{Admin, AdminError, Layout};
use crate::{OperatorRequest, OperatorView, operators};

#[derive(Template)]
#[template(path = "console/operators.html")]
struct OperatorsPage {
    layout: Layout,
    operators: Vec<OperatorView>,
    /// A newly issued token, which the page shows once.
    token: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    name: String,
    #[serde(default)]
    revoke: bool,
    #[serde(default)]
    role: String,
    #[serde(default)]
    days: u64,
}

pub(super) async fn show(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
) -> Result<Response, AdminError> {
    render(admin, layout, None).await
}

pub(super) async fn submit(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Form(ActionForm {
        name,
        revoke,
        role,
        days,
    }): Form<ActionForm>,
) -> Result<Response, AdminError> {
    if revoke {
        operators::revoke_operator(admin, Path(name)).await?;
        return Ok(Redirect::to("/console/operators").into_response());
    }
    // Render the page instead of redirecting, because the new token must not appear in a URL.
    let request = Json(OperatorRequest { name, role, days });
    let Json(added) = operators::add_operator(admin.clone(), request).await?;
    render(admin, layout, added.token).await
}

async fn render(
    admin: Extension<Arc<Admin>>,
    layout: Layout,
    token: Option<String>,
) -> Result<Response, AdminError> {
    let Json(operators) = operators::list_operators(admin).await?;
    Ok(page(
        StatusCode::OK,
        &OperatorsPage {
            layout,
            operators,
            token,
        },
    ))
}
