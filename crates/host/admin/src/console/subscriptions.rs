//! The page that lists subscriptions, and searches for any identifier.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::web::{FormatMoney, FormatNumber, page};
use minca_record::did::Did;
use serde::Deserialize;
use store::SuspensionTarget;

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate, random_id};
use crate::subscription_list::{Filter, Selection, subscription_filters};
use crate::subscriptions::parse_id;
use crate::{FindingView, SearchView};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    q: String,
    state: String,
    after: Option<String>,
    /// Whether the page reports a successful erasure. The redirect after an erasure sets this.
    erased: bool,
}

#[derive(Template)]
#[template(path = "console/subscriptions.html")]
struct SubscriptionsPage {
    layout: Layout,
    query: SearchQuery,
    has_prices: bool,
    /// The cursor of the next page.
    next: Option<String>,
    found: SearchView,
    /// Why the one subscription or account that was found does not sync.
    findings: Vec<FindingView>,
    /// `None` unless the search is for a DID that a credit would turn into a new subscription.
    first_credit: Option<FirstCredit>,
}

/// The form that credits a subscription which the host has not stored, because nobody has paid for
/// it.
struct FirstCredit {
    subscription: Did,
    /// The credit's idempotency key.
    key: String,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<SearchQuery>,
) -> Result<Response, AdminError> {
    let search = Selection {
        text: query.q.trim(),
        filter: Filter::parse(&query.state)?,
        after: query.after.as_deref(),
    };
    let mut found = admin.find(search, PAGE_ROWS + 1).await?;
    let findings = diagnose(&admin, search.text, &found).await?;
    let has_prices = admin
        .service
        .as_ref()
        .is_some_and(|service| service.policy().pricing.is_some());
    let is_unfiltered = query.state.is_empty() && query.after.is_none();
    let is_unknown =
        found.subscriptions.is_empty() && found.account.is_none() && findings.is_empty();
    let first_credit = match Did::parse(search.text) {
        Ok(subscription) if has_prices && is_unfiltered && is_unknown => Some(FirstCredit {
            subscription,
            key: random_id()?,
        }),
        _ => None,
    };
    let list = SubscriptionsPage {
        layout,
        query,
        has_prices,
        first_credit,
        next: paginate(&mut found.subscriptions).and_then(|last| last.cursor.clone()),
        found,
        findings,
    };
    Ok(page(StatusCode::OK, &list))
}

/// Diagnoses the result of a search for `text`, if the result is one subscription, or an account
/// that has none.
async fn diagnose(
    admin: &Arc<Admin>,
    text: &str,
    found: &SearchView,
) -> Result<Vec<FindingView>, AdminError> {
    if text.is_empty() || found.space.is_some() {
        return Ok(Vec::new());
    }
    match (found.subscriptions.as_slice(), Did::parse(text)) {
        ([only], _) => {
            let details = admin.details_for_support(&parse_id(&only.id)?).await?;
            Ok(details.diagnosis.unwrap_or_default().findings)
        }
        ([], Ok(account)) => {
            let target = SuspensionTarget::Account(account);
            let finding = admin.suspension_finding(&target).await?;
            Ok(finding.into_iter().collect())
        }
        _ => Ok(Vec::new()),
    }
}
