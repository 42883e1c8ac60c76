//! The page on which an admin issues and revokes operators' tokens.

use std::sync::Arc;

use askama::Template;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use control_plane::pages::page;
use control_plane::wording::FormatNumber;
use minca_record::content_id::ContentId;
use serde::Deserialize;

use super::form::{self, Context, Step};
use super::report::{Question, SessionKey};
use super::subject::{State, Subject};
use super::{Admin, AdminError, Layout};
use crate::{OperatorRequest, OperatorView, operators};

/// How long the session that issued a token can still see it.
const TOKEN_SHOWN_SECONDS: u64 = 5 * 60;

#[derive(Template)]
#[template(path = "console/operators.html")]
struct OperatorsPage {
    layout: Layout,
    operators: Vec<OperatorView>,
    /// A newly issued token.
    token: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Issue,
    Revoke,
    RevokeConfirmed,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    action: Action,
    name: String,
    #[serde(default)]
    role: String,
    #[serde(default)]
    days: String,
}

pub(super) async fn show(
    admin: Extension<Arc<Admin>>,
    Extension(key): Extension<SessionKey>,
    Extension(layout): Extension<Layout>,
) -> Result<Response, AdminError> {
    let mut token = None;
    if let Some(report) = &layout.report
        && let Some(Subject::Operator(name)) = &report.subject
        && (admin.clock)().abs_diff(report.at) < TOKEN_SHOWN_SECONDS
        && let Some(operator) = admin.named_operator(name).await?
    {
        let is_current = |token: &String| ContentId::of(token.as_bytes()) == operator.token_hash;
        token = Some(derive_token(&key, name, &report.nonce)).filter(is_current);
    }

    let Json(operators) = operators::list_operators(admin).await?;
    let shown = OperatorsPage {
        layout,
        operators,
        token,
    };
    Ok(page(StatusCode::OK, &shown))
}

/// Derives a token, so that the page after the redirect can show it although neither the URL nor
/// the database contains it.
fn derive_token(key: &SessionKey, name: &str, nonce: &str) -> String {
    format!("{name}.{}", key.sign("token", nonce))
}

impl form::Action for ActionForm {
    async fn subject(&self, _: &Context) -> Result<Subject, AdminError> {
        Ok(Subject::Operator(self.name.trim().to_owned()))
    }

    async fn apply(self, context: &Context) -> Result<Step, AdminError> {
        let admin = &context.admin;
        let name = self.name.trim().to_owned();
        match self.action {
            Action::Issue => {
                let token = derive_token(&context.key, &name, &context.nonce);
                let request = OperatorRequest {
                    name,
                    role: self.role,
                    // The error for 0 names the valid range.
                    days: self.days.trim().parse().unwrap_or(0),
                };
                admin.add_operator(request, token).await?;
            }
            Action::Revoke => {
                let fields = [("action", "revoke-confirmed"), ("name", &*name)];
                return Ok(Step::Ask(Question {
                    effects: vec![format!(
                        "Revokes the token of “{name}”, and ends that operator's sessions."
                    )],
                    ..Question::new("Revoke this token?", "Revoke", &fields)
                }));
            }
            Action::RevokeConfirmed => {
                operators::revoke_operator(Extension(Arc::clone(admin)), Path(name)).await?;
            }
        }
        Ok(Step::Applied)
    }
}
