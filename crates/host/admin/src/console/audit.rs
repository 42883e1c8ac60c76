//! The audit log page.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::pages::page;
use control_plane::wording::FormatNumber;
use serde::Deserialize;

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate};
use crate::PAGE_SIZE;
use crate::audit::AuditView;

/// How many pages of entries one request searches.
const SEARCHED_PAGES: usize = 40;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuditQuery {
    /// An operator's name, or the id of a subscription, an account or a space.
    q: String,
    /// The last entry number that the previous page has searched.
    before: Option<u64>,
}

#[derive(Template)]
#[template(path = "console/audit.html")]
struct AuditPage {
    layout: Layout,
    q: String,
    /// The cursor of the next page.
    next: Option<u64>,
    entries: Vec<AuditView>,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<AuditQuery>,
) -> Result<Response, AdminError> {
    let q = query.q.trim().to_owned();
    let targets = related_targets(&admin, &q).await?;
    let is_match = |entry: &AuditView| {
        let target = entry.target.as_deref().unwrap_or_default();
        entry.actor == q || targets.iter().any(|text| target.contains(text))
    };

    let mut entries = Vec::new();
    let mut before = query.before;
    for _ in 0..SEARCHED_PAGES {
        let read = admin.store.audit_entries(before, PAGE_SIZE).await?;
        before = read.get(PAGE_SIZE - 1).map(|last| last.number);
        entries.extend(read.into_iter().map(AuditView::from).filter(is_match));
        if before.is_none() || entries.len() > PAGE_ROWS {
            break;
        }
    }

    let next = paginate(&mut entries).map(|last| last.id).or(before);
    Ok(page(
        StatusCode::OK,
        &AuditPage {
            layout,
            q,
            next,
            entries,
        },
    ))
}

/// Returns `text` and, if it names a subscription or its account, the ids of both.
async fn related_targets(admin: &Admin, text: &str) -> Result<Vec<String>, AdminError> {
    let mut targets = vec![text.to_owned()];
    if text.starts_with("did:")
        && let Ok(id) = admin.resolve(text).await
        && let Some(subscription) = admin.store.subscription(&id).await?
    {
        targets.push(id.to_string());
        targets.extend(subscription.carry.map(|carry| carry.account.to_string()));
    }

    Ok(targets)
}
