//! Finds subscriptions, spaces and accounts by any identifier that a user can give.

use std::sync::Arc;

use axum::extract::Query;
use axum::{Extension, Json};
use minca_hosting::subscription::SubscriptionId;
use serde::{Deserialize, Serialize};
use store::Role;
use utoipa::{IntoParams, ToSchema};

use super::error::AdminError;
use super::identifiers::identifiers;
use super::spaces::parse_space;
use super::subscription_list::Selection;
use super::subscriptions::parse_id;
use super::suspensions::SUBSCRIPTION_PREFIX;
use super::{AccountView, Admin, MailView, PAGE_SIZE, SubscriptionView};

/// An error names at most this many of the subscriptions that an ambiguous identifier matches.
const LISTED_CANDIDATES: usize = 5;

/// A search by note finds at most this many accounts.
const LISTED_ACCOUNTS: usize = 50;

const HOSTS_OWN_DID: &str = "This is the host's own DID, which is the same for every user. Ask for \
    the subscription's id, a space id, a payment id or the reminder address.";

/// Everything that an identifier matches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SearchView {
    /// The id of the space, if the identifier is one that the host knows.
    pub space: Option<String>,
    /// The account, if it awaits approval or was admitted.
    pub account: Option<AccountView>,
    /// The matching subscriptions, ordered by id. For a space, these are its subscribers.
    pub subscriptions: Vec<SubscriptionView>,
    /// The ids of deleted subscriptions whose ledger or reminder address matches.
    pub former_subscriptions: Vec<String>,
    /// Up to 50 admitted accounts whose note or former approval code matches.
    pub admitted_accounts: Vec<AccountView>,
    /// What else the host knows of the identifier, such as that it was erased, in sentences.
    pub remarks: Vec<String>,
    /// The latest reminders about the deleted subscription, if exactly one matches. Newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mails: Vec<MailView>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SearchQuery {
    /// An account's DID or approval code, a subscription id or its start, a space id, a payment id
    /// or a reminder address, alone or within a message or a link. Or part of an admission's note.
    q: String,
}

/// Finds a space, an account and up to 500 subscriptions by any identifier.
#[utoipa::path(
    get,
    path = "/admin/search",
    params(SearchQuery),
    responses((status = OK, body = SearchView), AdminError)
)]
pub(super) async fn search(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<SearchQuery>,
) -> Result<Json<SearchView>, AdminError> {
    let search = Selection {
        text: query.q.trim(),
        ..Selection::default()
    };
    if search.text.is_empty() {
        return Err(AdminError::invalid("expected an identifier to search for"));
    }
    admin.find(search, PAGE_SIZE).await.map(Json)
}

impl Admin {
    /// Returns what `search` matches, with at most `limit` subscriptions. If the whole text matches
    /// nothing, tries each identifier in it.
    pub(super) async fn find(
        &self,
        search: Selection<'_>,
        limit: usize,
    ) -> Result<SearchView, AdminError> {
        let mut remarks = Vec::new();
        let mut texts = identifiers(search.text);
        texts.retain(|text| text != search.text);
        texts.insert(0, search.text.to_owned());

        // A guest's message names a space that others host, and perhaps an account that is fine.
        for space in texts.iter().filter_map(|text| parse_space(text).ok()) {
            remarks.extend(Box::pin(self.describe_offline_space(space)).await?);
        }

        for text in &texts {
            let selection = Selection { text, ..search };
            let mut found = Box::pin(self.find_exactly(selection, limit)).await?;
            let is_match = found != SearchView::default();
            if let Ok(id) = parse_id(text) {
                remarks.extend(self.remark(&id, is_match).await?);
            }
            if is_match {
                remarks.retain(|remark| remark != HOSTS_OWN_DID);
                found.remarks.extend(remarks);
                Box::pin(self.explain_former(text, &mut found)).await?;
                return Ok(found);
            }
        }
        Ok(SearchView {
            remarks,
            ..SearchView::default()
        })
    }

    /// Adds the history of the deleted subscription that a search for `text` has found.
    async fn explain_former(&self, text: &str, found: &mut SearchView) -> Result<(), AdminError> {
        let [id] = &found.former_subscriptions[..] else {
            return Ok(());
        };
        let id = parse_id(id)?;
        if parse_id(text).is_err() {
            found
                .remarks
                .extend(self.explain_deletion(&id, None).await?);
        }

        let recipients = self.service()?.recipients_of(&id).await?;
        found.mails = MailView::list(&recipients, self.operator.role >= Role::Support);
        Ok(())
    }

    /// Says that `id` was deleted, or is the host's. `is_known` is whether the search found it.
    async fn remark(
        &self,
        id: &SubscriptionId,
        is_known: bool,
    ) -> Result<Option<String>, AdminError> {
        if self.store.subscription_revision(id).await?.is_some() {
            return Ok(None);
        }
        if let Some(cause) = self.explain_deletion(id, None).await? {
            return Ok(Some(cause));
        }
        Ok((!is_known && self.is_host(id).await).then(|| HOSTS_OWN_DID.to_owned()))
    }

    pub(super) async fn is_host(&self, id: &SubscriptionId) -> bool {
        matches!(id, SubscriptionId::Account(_))
            && (self.check_status)().await.did == Some(id.to_string())
    }

    async fn find_exactly(
        &self,
        search: Selection<'_>,
        limit: usize,
    ) -> Result<SearchView, AdminError> {
        let mut found = SearchView::default();
        if let Ok(SubscriptionId::Space(space)) = parse_id(search.text) {
            found.space = self
                .store
                .references(&space)
                .await?
                .map(|_| space.to_string());
        }

        if self.service.is_none() {
            return Ok(found);
        }
        if !search.text.is_empty() {
            found.account = self.find_account(search.text).await?;
        }
        match parse_id(search.text) {
            Ok(id) => {
                if self.store.subscription_revision(&id).await?.is_none()
                    && !(self.store.ledger_entries(&id).await?.is_empty()
                        && self.store.recipients_of(&id).await?.is_empty())
                {
                    found.former_subscriptions.push(id.to_string());
                }
            }
            Err(_) if search.text.is_empty() => {}
            Err(_) => {
                found.admitted_accounts = self.find_admitted(search.text, LISTED_ACCOUNTS).await?;
            }
        }

        let mut ids = self.by_address_or_payment(search.text).await?;
        let mut paid_for = self.service()?.find_by_payer(search.text).await?;
        paid_for.retain(|id| !ids.contains(id));
        found.remarks.extend(paid_for.iter().map(|id| {
            format!(
                "This address was only given at a checkout for {id}. It does not prove who holds \
                 that subscription."
            )
        }));
        ids.extend(paid_for);
        ids.sort_by_cached_key(ToString::to_string);

        if ids.is_empty() {
            found.subscriptions = self.list(search, limit).await?;
        }
        for id in ids {
            let text = id.to_string();
            if self.store.subscription_revision(&id).await?.is_none() {
                found.former_subscriptions.push(text);
            } else if found.subscriptions.len() < limit {
                let by_id = Selection {
                    text: &text,
                    ..search
                };
                let related = self.list(by_id, PAGE_SIZE).await?;
                found
                    .subscriptions
                    .extend(related.into_iter().find(|view| view.id == text));
            }
        }

        if found.subscriptions.is_empty() && search.after.is_none() {
            for view in &found.admitted_accounts {
                let by_account = Selection {
                    text: &view.account,
                    ..search
                };
                // Stay below `limit`, which would promise a further page.
                let room = limit.saturating_sub(found.subscriptions.len() + 1);
                found
                    .subscriptions
                    .extend(self.list(by_account, room).await?);
            }
        }

        Ok(found)
    }

    /// Resolves `text` to the id of one subscription, which need not exist. `text` is a complete
    /// subscription id, account DID, space id, payment id or reminder address. A space id resolves
    /// to the space's own subscription.
    ///
    /// If several subscriptions name an account, the account's DID is rejected as ambiguous. Those
    /// subscriptions may belong to different people, because anyone with one of the account's
    /// view-only invites can subscribe in the account's name.
    ///
    /// # Errors
    /// The identifier matches nothing, or several subscriptions.
    pub(super) async fn resolve(&self, text: &str) -> Result<SubscriptionId, AdminError> {
        let ids = self.matches(text).await?;
        match ids[..] {
            [only] => Ok(only),
            _ => Err(ambiguous(&ids)),
        }
    }

    /// Like [`Admin::resolve`], but `text` may match several keys of one customer.
    pub(super) async fn resolve_customer(&self, text: &str) -> Result<SubscriptionId, AdminError> {
        let ids = self.matches(text).await?;
        if let Some(first) = ids.first() {
            let keys = self.keys_of(first).await?;
            if ids.iter().all(|id| keys.contains(id)) {
                return Ok(*first);
            }
        }
        Err(ambiguous(&ids))
    }

    /// Returns `id`, and then the other keys of its customer.
    pub(super) async fn keys_of(
        &self,
        id: &SubscriptionId,
    ) -> Result<Vec<SubscriptionId>, AdminError> {
        let mut keys = vec![*id];
        let found = self.store.subscription(id).await?;
        if let Some(carry) = found.and_then(|found| found.carry) {
            let stored = self.store.subscriptions_for(&carry.space).await?;
            keys.extend(stored.iter().map(|key| key.id).filter(|key| key != id));
        }
        Ok(keys)
    }

    /// Returns the subscriptions that `text` may mean, which are at least one.
    async fn matches(&self, text: &str) -> Result<Vec<SubscriptionId>, AdminError> {
        self.service()?;
        let text = text.trim();
        let text = text.strip_prefix(SUBSCRIPTION_PREFIX).unwrap_or(text);
        let Ok(id) = parse_id(text) else {
            let ids = self.by_address_or_payment(text).await?;
            return match ids[..] {
                [] => Err(AdminError::not_found(
                    "subscription not found: expected its id, its account's DID, a payment id or a \
                     reminder address",
                )),
                // Anyone can pay for a space or get its reminders, so a payment id or an address
                // does not identify the space's owner.
                [id @ SubscriptionId::Space(_)] => Err(AdminError::conflict(format!(
                    "this belongs to the subscription of a shared space: name it as {id}"
                ))),
                _ => Ok(ids),
            };
        };

        let SubscriptionId::Account(did) = &id else {
            return Ok(vec![id]);
        };
        if self.store.subscription_revision(&id).await?.is_some() {
            return Ok(vec![id]);
        }

        let subscriptions = self.store.subscriptions_of(did).await?;
        let ids: Vec<_> = subscriptions.iter().map(|found| found.id).collect();
        Ok(if ids.is_empty() { vec![id] } else { ids })
    }

    async fn by_address_or_payment(&self, text: &str) -> Result<Vec<SubscriptionId>, AdminError> {
        if parse_id(text).is_ok() {
            return Ok(Vec::new());
        }
        let found = self.service()?.find_subscriptions(text).await;
        found.map_err(AdminError::unavailable)
    }
}

fn ambiguous(ids: &[SubscriptionId]) -> AdminError {
    let listed: Vec<_> = ids
        .iter()
        .take(LISTED_CANDIDATES)
        .map(ToString::to_string)
        .collect();
    let count = ids.len();
    let listed = listed.join(", ");
    AdminError::conflict(format!(
        "this matches {count} subscriptions, which may belong to different people, so name one of \
         them: {listed}"
    ))
}
