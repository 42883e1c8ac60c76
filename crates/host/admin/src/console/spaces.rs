//! The list of spaces that need attention, and the page of one space.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use control_plane::pages::page;
use control_plane::wording::FormatNumber;
use minca_hosting::subscription::SubscriptionId;
use serde::Deserialize;
use store::SuspensionTarget;

use super::form::{self, Context, Step};
use super::report::Question;
use super::subject::Subject;
use super::{Admin, AdminError, Layout, paginate};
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
    seen: String,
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
    let state = Subject::Takedown(id.to_string()).state(&admin).await?;
    let space = match admin.space(id).await {
        Ok(space) => space,
        Err(error) => {
            let own = SubscriptionId::Space(id);
            return super::subscriptions::explain_missing(&admin, &own, error).await;
        }
    };
    let mut explanation = None;
    if space.is_hosted {
        let text = admin.explain(id, MAX_EXPLAINED_BYTES).await;
        explanation = Some(text.unwrap_or_else(|error| error.message));
    }
    Ok(page(
        StatusCode::OK,
        &SpacePage {
            layout,
            seen: state.fingerprint,
            space,
            explanation,
        },
    ))
}

impl form::Action for ActionForm {
    async fn subject(&self, context: &Context) -> Result<Subject, AdminError> {
        Ok(Subject::Takedown(parse_space(&context.id)?.to_string()))
    }

    async fn apply(self, context: &Context) -> Result<Step, AdminError> {
        let admin = Extension(Arc::clone(&context.admin));
        let id = parse_space(&context.id)?;
        match self.action {
            Action::Takedown if self.erase => {
                let fields = [("action", "erase"), ("reason", &self.reason)];
                return Ok(Step::Ask(Question {
                    effects: vec![admin.space(id).await?.erasure_warning()],
                    warnings: vec![
                        "If the content may be evidence, take the space down without erasing it."
                            .to_owned(),
                    ],
                    ..Question::new("Take down and erase this space?", "Erase for good", &fields)
                }));
            }
            Action::Takedown | Action::Erase => {
                let request = TakedownRequest {
                    reason: self.reason,
                    erase: matches!(self.action, Action::Erase),
                };
                drop(suspensions::take_down(admin, Path(id.to_string()), Json(request)).await?);
            }
            Action::Lift => drop(admin.resume(SuspensionTarget::Space(id)).await?),
        }
        Ok(Step::Applied)
    }
}
