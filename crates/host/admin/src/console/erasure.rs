//! The pages that preview and confirm the erasure of a subscription.

use std::sync::Arc;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use control_plane::pages::page;

use super::form::{self, Context, Step};
use super::report::{ConfirmationPage, Question};
use super::subject::{Part, Subject};
use super::{Admin, AdminError, Layout, subscriptions};
use crate::{ErasureRequest, erasure};

pub(super) async fn show(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    id: Path<String>,
) -> Result<Response, AdminError> {
    let resolved = admin.resolve(&id).await?;
    let subject = Subject::Subscription(resolved.to_string(), Part::Existence);
    let seen = subject.state(&admin).await?.fingerprint;
    let preview = match erasure::preview_erasure(admin.clone(), id).await {
        Ok(Json(preview)) => preview,
        Err(error) => return subscriptions::explain_missing(&admin, &resolved, error).await,
    };

    let fields = [("confirmation", preview.confirmation.as_str())];
    let confirmation = ConfirmationPage {
        layout,
        question: Question {
            effects: preview.effects(),
            warnings: preview.warnings.clone(),
            ..Question::new("Erase this subscription?", "Erase for good", &fields)
        },
        seen,
        back: format!("/console/subscriptions/{resolved}"),
    };
    Ok(page(StatusCode::OK, &confirmation))
}

impl form::Action for ErasureRequest {
    async fn subject(&self, context: &Context) -> Result<Subject, AdminError> {
        let id = context.admin.resolve(&context.id).await?;
        Ok(Subject::Subscription(id.to_string(), Part::Existence))
    }

    async fn apply(self, context: &Context) -> Result<Step, AdminError> {
        let admin = Extension(Arc::clone(&context.admin));
        drop(erasure::erase(admin, Path(context.id.clone()), Json(self)).await?);
        Ok(Step::Applied)
    }
}
