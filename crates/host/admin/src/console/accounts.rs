//! The page on which an operator admits accounts to a private host.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form, Json};
use control_plane::web::{FormatMoney, FormatNumber, page};
use serde::Deserialize;

use super::{Admin, AdminError, ConfirmationPage, Layout, paginate};
use crate::AccountView;
use crate::admission::{self, AllowQuery, ListAccountsQuery};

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
    /// Replaces or removes the note of an admitted account.
    Note,
    Deny,
    /// Shows a page that asks the operator to confirm `Deny` for an admitted account.
    Remove,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    action: Action,
    account: String,
    #[serde(default)]
    note: String,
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
    Form(ActionForm {
        action,
        account,
        note,
    }): Form<ActionForm>,
) -> Result<Response, AdminError> {
    match action {
        Action::Allow => {
            // An empty field keeps the note of an account that is already admitted.
            let note = Some(note).filter(|note| !note.trim().is_empty());
            drop(admission::allow_account(admin, Path(account), Query(AllowQuery { note })).await?);
        }
        Action::Note => {
            // Saving a note on an outdated page must not admit an account that was removed
            // meanwhile.
            let found = admin.find_account(&account).await?;
            if found.is_none_or(|found| found.admitted_by.is_none()) {
                return Err(AdminError::conflict("the account is no longer admitted"));
            }
            let query = AllowQuery { note: Some(note) };
            drop(admission::allow_account(admin, Path(account), Query(query)).await?);
        }
        Action::Deny => drop(admission::deny_account(admin, Path(account)).await?),
        Action::Remove => {
            let mut effects = vec![format!("Ends the admission of {account}.")];
            let found = admin.find_account(&account).await?;
            if let Some(note) = found.and_then(|found| found.note) {
                effects.push(format!("Deletes its note: {note}"));
            }

            let confirmation = ConfirmationPage {
                layout,
                title: "Stop hosting this account?",
                effects,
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
