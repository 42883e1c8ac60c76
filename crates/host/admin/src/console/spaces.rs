//! The list of spaces that need attention, and the page of one space.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form, Json};
use control_plane::web::{FormatNumber, page};
use serde::Deserialize;
use store::SuspensionTarget;

use super::{Admin, AdminError, ConfirmationPage, Layout, paginate};
use crate::spaces::parse_space;
use crate::suspensions::{self, ListSuspensionsQuery};
use crate::{SpaceView, StalledView, SuspendedKind, SuspendedView, TakedownRequest, space_state};

/// The size, in bytes, of the largest access history that the console replays to explain a space.
/// Longer histories take longer to replay, so the limit keeps the space's page fast.
const MAX_EXPLAINED_BYTES: u64 = 256 << 10;

#[derive(Template)]
#[template(path = "console/spaces.html")]
struct SpacesPage {
    layout: Layout,
    stalled: Vec<StalledView>,
    /// The cursor of the next page of suspensions.
    next: Option<String>,
    suspensions: Vec<SuspendedView>,
}

#[derive(Template)]
#[template(path = "console/space.html")]
struct SpacePage {
    layout: Layout,
    space: SpaceView,
    /// The overview that `holdfast explain` prints, or the error that prevented it. `None` if the
    /// space is not hosted.
    explanation: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Takedown,
    /// The confirmation of a takedown that erases the space.
    Erase,
    Lift,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    action: Action,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    erase: bool,
}

pub(super) async fn list(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    query: Query<ListSuspensionsQuery>,
) -> Result<Response, AdminError> {
    let Json(mut suspensions) = suspensions::list_suspensions(admin.clone(), query).await?;
    let spaces = SpacesPage {
        layout,
        stalled: space_state::list_stalled(admin).await?.0,
        next: paginate(&mut suspensions).map(|last| last.id.clone()),
        suspensions,
    };
    Ok(page(StatusCode::OK, &spaces))
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Path(id): Path<String>,
) -> Result<Response, AdminError> {
    let id = parse_space(&id)?;
    let space = admin.space(id).await?;
    let mut explanation = None;
    if space.is_hosted {
        let text = admin.explain(id, MAX_EXPLAINED_BYTES).await;
        explanation = Some(text.unwrap_or_else(|error| error.message));
    }
    Ok(page(
        StatusCode::OK,
        &SpacePage {
            layout,
            space,
            explanation,
        },
    ))
}

pub(super) async fn submit(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    path: Path<String>,
    Form(ActionForm {
        action,
        reason,
        erase,
    }): Form<ActionForm>,
) -> Result<Response, AdminError> {
    let id = parse_space(&path)?;
    let back = format!("/console/spaces/{id}");
    match action {
        Action::Takedown if erase => {
            let confirmation = ConfirmationPage {
                layout,
                title: "Take down and erase this space?",
                effects: vec![admin.space(id).await?.erasure_warning()],
                warnings: vec![
                    "If the content may be evidence, take the space down without erasing it."
                        .to_owned(),
                ],
                fields: vec![("action", "erase".to_owned()), ("reason", reason)],
                button: "Erase for good",
                back,
            };
            return Ok(page(StatusCode::OK, &confirmation));
        }
        Action::Takedown | Action::Erase => {
            let erase = matches!(action, Action::Erase);
            drop(
                suspensions::take_down(admin, path, Json(TakedownRequest { reason, erase }))
                    .await?,
            );
        }
        Action::Lift => {
            admin.resume(SuspensionTarget::Space(id)).await?;
            // If the host knew the space only through the takedown, the space's page no longer
            // exists. Redirect to the list of spaces instead.
            if admin.store.references(&id).await?.is_none() {
                return Ok(Redirect::to("/console/spaces").into_response());
            }
        }
    }
    Ok(Redirect::to(&back).into_response())
}
