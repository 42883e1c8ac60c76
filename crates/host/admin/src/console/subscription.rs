//! The page of one subscription.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::pages::page;
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_hosting::subscription::SubscriptionId;
use serde::Deserialize;

use super::ledger::{self, Authors};
use super::plot::Plot;
use super::subject::{Part, Subject};
use super::subscription_form::suspension_target;
use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate, subscriptions};
use crate::{DiagnosisView, LimitsView, MailView, StatementView, SubscriptionView, UsageView};

/// The page lists this many spaces, unless the operator asks for all of them.
const LISTED_SPACES: usize = 10;

#[derive(Default, Deserialize)]
pub(super) struct PageQuery {
    /// The last ledger entry number of the previous page.
    before: Option<usize>,
    /// Whether the page lists every space.
    #[serde(default)]
    all_spaces: bool,
}

/// The value of `seen` in each of the page's forms.
struct Seen {
    balance: String,
    suspension: String,
    quota: String,
    allowances: String,
    paid_until: String,
    monthly_payments: String,
    addresses: String,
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
    payer_addresses: Vec<String>,
    mails: Vec<MailView>,
    /// The note on the admission of the account that the subscription names.
    admission_note: Option<String>,
    /// Whether the subscription itself is suspended, as opposed to its account. For a self-funded
    /// space's subscription, whether the space is suspended.
    has_own_suspension: bool,
    /// The account that the subscription names, if that account is suspended.
    suspended_account: Option<String>,
    plot: Option<Plot>,
    /// The cursor of the ledger's next page.
    next: Option<usize>,
    statement: StatementView,
    authors: Authors,
    seen: Seen,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Path(id): Path<String>,
    Query(query): Query<PageQuery>,
) -> Result<Response, AdminError> {
    let id = admin.resolve(&id).await?;
    match SubscriptionPage::load(&admin, layout, &id, query).await {
        Ok(details) => Ok(page(StatusCode::OK, &details)),
        Err(error) => subscriptions::explain_missing(&admin, &id, error).await,
    }
}

impl SubscriptionPage {
    async fn load(
        admin: &Arc<Admin>,
        layout: Layout,
        id: &SubscriptionId,
        query: PageQuery,
    ) -> Result<SubscriptionPage, AdminError> {
        let fingerprint = async |part| {
            let state = Subject::Subscription(id.to_string(), part)
                .state(admin)
                .await;
            state.map(|state| state.fingerprint)
        };
        let seen = Seen {
            balance: fingerprint(Part::Balance).await?,
            suspension: fingerprint(Part::Suspension).await?,
            quota: fingerprint(Part::Quota).await?,
            allowances: fingerprint(Part::Allowances).await?,
            paid_until: fingerprint(Part::PaidUntil).await?,
            monthly_payments: fingerprint(Part::MonthlyPayments).await?,
            addresses: fingerprint(Part::Addresses).await?,
        };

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
            payer_addresses: details.payer_addresses,
            mails: details.mails,
            admission_note,
            has_own_suspension: admin.store.is_suspended(&suspension_target(*id)).await?,
            suspended_account: suspended_account.map(|did| did.to_string()),
            layout,
            query,
            subscription: details.subscription,
            usage: details.usage,
            limits: details.limits,
            plot: Plot::new(&history, (admin.clock)()),
            next: paginate(&mut statement.entries).map(|last| last.number),
            authors: ledger::authors(admin, id, &statement).await?,
            statement,
            seen,
        })
    }
}
