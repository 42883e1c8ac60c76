//! The page of one subscription, and its forms.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use control_plane::web::{FormatMoney, FormatNumber, page};
use minca_hosting::subscription::SubscriptionId;
use serde::Deserialize;
use store::SuspensionTarget;

use super::plot::Plot;
use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate, random_id};
use crate::subscriptions::safe_integer;
use crate::{CreditRequest, DiagnosisView, LimitsView, StatementView, SubscriptionView, UsageView};

/// The page lists this many spaces, unless the operator asks for all of them.
const LISTED_SPACES: usize = 10;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Credit,
    Suspend,
    Resume,
    Quota,
    Allowances,
    /// Cancels a monthly payment.
    Cancel,
}

#[derive(Default, Deserialize)]
pub(super) struct PageQuery {
    /// The last ledger entry number of the previous page.
    before: Option<usize>,
    /// The action that has just succeeded. The redirect after a form sets it, so that the page
    /// reports the success.
    done: Option<Action>,
    /// Whether the page lists every space.
    #[serde(default)]
    all_spaces: bool,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    action: Action,
    #[serde(default)]
    amount: String,
    #[serde(default)]
    key: String,
    #[serde(default)]
    note: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    size: String,
    #[serde(default)]
    payment: String,
}

#[derive(Template)]
#[template(path = "console/subscription.html")]
struct SubscriptionPage {
    layout: Layout,
    query: PageQuery,
    subscription: SubscriptionView,
    usage: Option<UsageView>,
    limits: Option<LimitsView>,
    diagnosis: DiagnosisView,
    /// The number of spaces that were cut from `diagnosis`.
    unlisted_spaces: u64,
    /// `None` if the operator's role may not see them.
    reminder_addresses: Option<Vec<String>>,
    /// The note on the admission of the account that the subscription names.
    admission_note: Option<String>,
    /// Whether the subscription itself is suspended, as opposed to its account. For a self-funded
    /// space's subscription, whether the space is suspended.
    has_own_suspension: bool,
    /// The account that the subscription names, if that account is suspended.
    suspended_account: Option<String>,
    is_suspension_pending: bool,
    plot: Option<Plot>,
    /// The cursor of the ledger's next page.
    next: Option<usize>,
    statement: StatementView,
    /// The values of the credit form.
    credit: CreditRequest,
    error: Option<String>,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Path(id): Path<String>,
    Query(query): Query<PageQuery>,
) -> Result<Response, AdminError> {
    let details = SubscriptionPage::load(&admin, layout, &admin.resolve(&id).await?, query).await?;
    Ok(page(StatusCode::OK, &details))
}

/// Performs the action that the form requests. Redirects to the subscription's
/// page on success, and otherwise shows that page with the error.
pub(super) async fn submit(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Path(id): Path<String>,
    Form(form): Form<ActionForm>,
) -> Result<Response, AdminError> {
    let id = admin.resolve(&id).await?;
    let credit = CreditRequest {
        amount: form.amount.trim().to_owned(),
        key: form.key,
        note: form.note,
    };
    let target = suspension_target(id);
    let reason = Some(form.reason.trim()).filter(|reason| !reason.is_empty());

    let (done, error) = match form.action {
        Action::Credit => ("credit", admin.credit(id, &credit).await.err()),
        Action::Suspend => ("suspend", admin.suspend(target, reason).await.err()),
        Action::Resume => ("resume", admin.resume(target).await.err()),
        Action::Cancel => (
            "cancel",
            admin.cancel_monthly_payment(id, form.payment).await.err(),
        ),
        Action::Quota => ("quota", set_quota(&admin, &id, &form.size).await.err()),
        Action::Allowances => (
            "allowances",
            set_allowances(&admin, &id, &form.size).await.err(),
        ),
    };

    let Some(error) = error else {
        let target = format!("/console/subscriptions/{id}?done={done}");
        return Ok(Redirect::to(&target).into_response());
    };

    let Ok(mut details) = SubscriptionPage::load(&admin, layout, &id, PageQuery::default()).await
    else {
        return Err(error);
    };
    // After a server error the credit may have been applied. Keep the form's idempotency key, so
    // that a retry does not apply the credit twice.
    if error.status.is_server_error() && !credit.key.is_empty() {
        details.credit.key = credit.key;
    }
    details.credit.amount = credit.amount;
    details.credit.note = credit.note;
    details.error = Some(error.message);
    Ok(page(error.status, &details))
}

async fn set_quota(admin: &Arc<Admin>, id: &SubscriptionId, size: &str) -> Result<(), AdminError> {
    let size = parse_size(size)?;
    let id = id.to_string();
    Arc::clone(admin).update_quota(&id, size).await.map(drop)
}

async fn set_allowances(
    admin: &Arc<Admin>,
    id: &SubscriptionId,
    size: &str,
) -> Result<(), AdminError> {
    let size = parse_size(size)?;
    let id = id.to_string();
    Arc::clone(admin)
        .update_allowances(&id, size)
        .await
        .map(drop)
}

/// Parses a size in a form, and returns bytes, or `None` for `default`. The unit is required,
/// because an operator who enters `20` does not mean 20 bytes.
fn parse_size(text: &str) -> Result<Option<u64>, AdminError> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("default") {
        return Ok(None);
    }
    let has_unit = text.ends_with(char::is_alphabetic);
    let bytes = units::parse_size(text)
        .filter(|_| has_unit)
        .ok_or_else(|| {
            AdminError::invalid("expected a size with its unit, such as 20 GB, or the word default")
        })?;
    safe_integer(bytes).map(Some)
}

/// Returns what the suspend and resume buttons act on: the subscription `id` itself or, if it is a
/// space's own subscription, the space. The buttons never act on the subscription's account. Other
/// people's subscriptions may name the same account, and suspending the account would suspend those
/// too.
fn suspension_target(id: SubscriptionId) -> SuspensionTarget {
    match id {
        SubscriptionId::Account(key) => SuspensionTarget::Subscription(key),
        SubscriptionId::Space(space) => SuspensionTarget::Space(space),
    }
}

impl SubscriptionPage {
    async fn load(
        admin: &Arc<Admin>,
        layout: Layout,
        id: &SubscriptionId,
        query: PageQuery,
    ) -> Result<SubscriptionPage, AdminError> {
        let details = admin.details_for_support(id).await?;
        let mut diagnosis = details.diagnosis.unwrap_or_default();
        let space_count = diagnosis.spaces.len();
        if !query.all_spaces {
            diagnosis.spaces.truncate(LISTED_SPACES);
        }

        let mut statement = admin.statement(id, query.before, PAGE_ROWS + 1).await?;
        let history = admin.store.usage_history(id).await?;
        let subscription = admin.require_subscription(id).await?;
        let account = subscription.carry.map(|carry| carry.account);
        let suspended_account = account.filter(|_| subscription.lifecycle.is_suspended);
        let admission_note = match &account {
            Some(account) => admin.admission_note(account).await?,
            None => None,
        };

        Ok(SubscriptionPage {
            unlisted_spaces: (space_count - diagnosis.spaces.len()) as u64,
            diagnosis,
            reminder_addresses: details.reminder_addresses,
            admission_note,
            has_own_suspension: admin.store.is_suspended(&suspension_target(*id)).await?,
            suspended_account: suspended_account.map(|did| did.to_string()),
            is_suspension_pending: (details.usage.as_ref())
                .is_some_and(|usage| usage.is_suspension_pending),
            layout,
            query,
            subscription: details.subscription,
            usage: details.usage,
            limits: details.limits,
            plot: Plot::new(&history, (admin.clock)()),
            next: paginate(&mut statement.entries).map(|last| last.number),
            statement,
            credit: CreditRequest {
                key: random_id()?,
                ..CreditRequest::default()
            },
            error: None,
        })
    }
}
