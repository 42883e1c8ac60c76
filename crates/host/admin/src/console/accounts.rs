//! The page on which an operator admits accounts to a private host.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form, Json};
use control_plane::web::{FormatNumber, page};
use serde::Deserialize;

use super::{Admin, AdminError, ConfirmationPage, Layout, paginate};
use crate::AccountView;
use crate::admission::{self, ListAccountsQuery};

const PATH: &str = "/console/accounts";

#[derive(Template)]
#[template(path = "console/accounts.html")]
struct AccountsPage {
    layout: Layout,
    pending: Vec<AccountView>,
    /// The cursor of the next page of admitted accounts.
    next: Option<String>,
    admitted: Vec<AccountView>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Allow,
    Deny,
    /// Shows a page that asks the operator to confirm `Deny` for an admitted account.
    Remove,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    action: Action,
    account: String,
}

pub(super) async fn show(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    query: Query<ListAccountsQuery>,
) -> Result<Response, AdminError> {
    let Json(all) = admission::list_accounts(admin, query).await?;
    let (pending, mut admitted) = all
        .into_iter()
        .partition(|account| account.admitted_by.is_none());
    let next = paginate(&mut admitted).map(|last| last.account.clone());
    Ok(page(
        StatusCode::OK,
        &AccountsPage {
            layout,
            pending,
            next,
            admitted,
        },
    ))
}

pub(super) async fn submit(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Form(ActionForm { action, account }): Form<ActionForm>,
) -> Result<Response, AdminError> {
    match action {
        Action::Allow => drop(admission::allow_account(admin, Path(account)).await?),
        Action::Deny => drop(admission::deny_account(admin, Path(account)).await?),
        Action::Remove => {
            let confirmation = ConfirmationPage {
                layout,
                title: "Stop hosting this account?",
                effects: vec![format!("Ends the admission of {account}.")],
                warnings: vec![AccountView::DENIAL_WARNING.to_owned()],
                fields: vec![("action", "deny".to_owned()), ("account", account)],
                button: "Stop hosting",
                back: PATH.to_owned(),
            };
            return Ok(page(StatusCode::OK, &confirmation));
        }
    }
    Ok(Redirect::to(PATH).into_response())
}
