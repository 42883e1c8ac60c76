//! Erases a customer's subscriptions at its request, after a preview.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::Path;
use axum::{Extension, Json};
use billing::subscription::Reference;
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_hosting::subscription::SubscriptionId;
use serde::{Deserialize, Serialize};
use store::{
    DecisionContent, Deletion, DeletionPermit, ErasurePlan, KeepReason, PlannedSpace, Purpose,
    Scope,
};
use utoipa::ToSchema;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::membership::Membership;

const OUT_OF_DATE: &str =
    "the subscription has changed since the preview, so nothing was erased: read the preview again";

const STRIPE_NOT_ASKED: &str = "The host could not ask Stripe, so it may not know of a monthly \
    payment that has just started. The next reconciliation cancels that, and credits any debit.";

/// Ends the confirmation of a preview with [`STRIPE_NOT_ASKED`], so that nobody erases unwarned.
const NOT_ASKED_SUFFIX: &str = "-unasked";

/// What the erasure of a subscription deletes and keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureView {
    /// The ids of the subscriptions that are deleted: every key of the customer.
    pub subscriptions: Vec<String>,
    /// The account that the subscription names, if any. This is no proof of who the subscriber is.
    pub accounts: Vec<String>,
    /// The reminder addresses that are removed, of all those keys.
    pub addresses: Vec<String>,
    /// The number of monthly payments that are cancelled.
    pub monthly_payments: u64,
    /// The spaces that the subscription hosts or retains.
    pub spaces: Vec<ErasedSpaceView>,
    /// What the operator should know before confirming.
    pub warnings: Vec<String>,
    /// The value with which a request confirms this preview.
    pub confirmation: String,
}

/// A space in the preview of an erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasedSpaceView {
    /// The space's id.
    pub space: String,
    /// The size of its versions and files, in bytes.
    pub bytes: u64,
    /// Why the space is kept. Null if it is deleted.
    pub kept_because: Option<String>,
}

/// The confirmation of an erasure.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ErasureRequest {
    /// The preview's `confirmation`.
    pub confirmation: String,
}

/// Shows what erasing a customer would delete. `id` is anything that the search resolves to keys of
/// one customer.
#[utoipa::path(
    get,
    path = "/admin/subscriptions/{id}/erasure",
    responses((status = OK, body = ErasureView), AdminError)
)]
pub(super) async fn preview_erasure(
    Extension(admin): Extension<Arc<Admin>>,
    Path(id): Path<String>,
) -> Result<Json<ErasureView>, AdminError> {
    let (_, _, view) = admin.plan_erasure(&id).await?;
    Ok(Json(view))
}

/// Erases every key of a customer, unless it has changed since the preview. Its spaces are deleted
/// in the background.
#[utoipa::path(
    post,
    path = "/admin/subscriptions/{id}/erasure",
    responses((status = OK, body = ErasureView), AdminError)
)]
pub(super) async fn erase(
    Extension(admin): Extension<Arc<Admin>>,
    Path(id): Path<String>,
    Json(request): Json<ErasureRequest>,
) -> Result<Json<ErasureView>, AdminError> {
    let (permit, plan, view) = admin.plan_erasure(&id).await?;
    let confirmed = request.confirmation.as_str();
    if confirmed != view.confirmation
        && confirmed.strip_suffix(NOT_ASKED_SUFFIX) != Some(&view.confirmation)
    {
        if view.confirmation.strip_suffix(NOT_ASKED_SUFFIX) == Some(confirmed) {
            return Err(AdminError::unavailable(
                "the host could not ask Stripe about new monthly payments, so nothing was erased: \
                 try again",
            ));
        }
        return Err(AdminError::conflict(OUT_OF_DATE));
    }

    let bytes: u64 = plan.deleted_spaces().map(|planned| planned.bytes).sum();
    let spaces = (plan.deleted_spaces().count() as u64).counted("space");
    let ids = view.subscriptions.join(" ");
    let event = AuditEvent::new("erase").target(&ids);
    let event = event.detail(format!("{spaces}, {}", bytes.size()));
    let caller = Arc::clone(&admin);
    let erased = admin.audited(event, async move {
        if is_empty(&plan) {
            return caller.back_up_erasures().await;
        }

        let erased = caller
            .service()?
            .erase(permit, &plan, &caller.operator.name)
            .await;
        if !erased.map_err(AdminError::unavailable)? {
            return Err(AdminError::conflict(OUT_OF_DATE));
        }
        for id in plan.ids {
            // Ignore a timeout: the erasure is already committed, so the operator cannot retry it.
            let _ = caller.control.wait_applied(Scope::Subscription(id)).await;
        }

        // An address no longer finds the subscription.
        let backup = caller.back_up_erasures().await;
        backup.map_err(|error| {
            AdminError::new(error.status, format!("{} with the id {ids}", error.message))
        })
    });
    erased.await?;
    Ok(Json(view))
}

/// Warns that an erasure concerns `count` keys, if there are several.
fn describe_keys(count: usize, without_address: &[String]) -> Vec<String> {
    if count < 2 {
        return Vec::new();
    }

    let mut warnings = vec![format!(
        "The customer has {count} keys, and anyone with the invite to its carry space can add one. \
         Write to the addresses of every key first."
    )];
    warnings.extend(without_address.iter().map(|id| {
        format!(
            "The key {id} has no address, so its holder cannot object. Ask the user to remove this \
             host in the app, and check that this key has left."
        )
    }));
    warnings
}

fn is_empty(plan: &ErasurePlan) -> bool {
    plan.subscriptions.is_empty() && plan.recipients.is_empty() && plan.spaces.is_empty()
}

impl Admin {
    async fn plan_erasure(
        &self,
        text: &str,
    ) -> Result<(DeletionPermit, ErasurePlan, ErasureView), AdminError> {
        let service = self.service()?;
        let permit = self.store.permit(Deletion::Erasure).await??;
        let id = self.resolve_customer(text).await?;

        let mut has_asked = true;
        for key in self.keys_of(&id).await? {
            has_asked &= Box::pin(service.payments().find_new_renewals(&key)).await?;
        }
        let mut plan = self.store.plan_erasure(&[id]).await?;
        for id in &plan.ids {
            self.store.permit(Purpose::UseSubscription(*id)).await??;
        }
        for planned in &plan.spaces {
            self.store
                .permit(Purpose::UseSpace(planned.space))
                .await??;
        }
        self.keep_spaces_of_others(&mut plan).await?;
        if is_empty(&plan) && !self.is_erasure_pending(&id).await? {
            return Err(AdminError::not_found(
                "subscription not found, so there is nothing to erase. To erase one space, take it down. \
                 To remove a pending or admitted account, deny it",
            ));
        }

        let carries = plan
            .subscriptions
            .iter()
            .flat_map(|subscription| &subscription.carry);
        let renewals = plan
            .subscriptions
            .iter()
            .map(|subscription| subscription.lifecycle.renewals.len());
        let mut view = ErasureView {
            subscriptions: plan.ids.iter().map(ToString::to_string).collect(),
            accounts: carries.map(|carry| carry.account.to_string()).collect(),
            addresses: Vec::new(),
            monthly_payments: renewals.sum::<usize>() as u64,
            spaces: plan.spaces.iter().map(ErasedSpaceView::from).collect(),
            warnings: Vec::new(),
            confirmation: plan.fingerprint().to_string(),
        };

        view.accounts.dedup();
        let mut without_address = Vec::new();
        for id in &plan.ids {
            let addresses = service.addresses_of(id).await?;
            if addresses.is_empty() {
                without_address.push(id.to_string());
            }
            view.addresses.extend(addresses);
        }
        view.addresses.sort_unstable();
        view.addresses.dedup();

        view.warnings = describe_keys(plan.ids.len(), &without_address);
        view.warnings
            .extend(self.erasure_warnings(&plan, &view.addresses).await?);
        if !has_asked {
            view.warnings.insert(0, STRIPE_NOT_ASKED.to_owned());
            view.confirmation.push_str(NOT_ASKED_SUFFIX);
        }
        Ok((permit, plan, view))
    }

    /// Whether the subscription `id` is erased, but the bucket lacks that decision.
    async fn is_erasure_pending(&self, id: &SubscriptionId) -> Result<bool, AdminError> {
        let names = |content: &DecisionContent| matches!(content, DecisionContent::Erasure(erasure) if erasure.includes(id));
        Ok(self.pending_erasures().await?.iter().any(names))
    }

    /// Excludes from the erasure the spaces that may belong to other people, by setting their
    /// `kept_because` in `plan`. Those spaces stay until their retention period ends.
    async fn keep_spaces_of_others(&self, plan: &mut ErasurePlan) -> Result<(), AdminError> {
        let mut account = None;
        if let Some(carry) = plan
            .subscriptions
            .iter()
            .find_map(|erased| erased.carry.as_ref())
        {
            // Anyone with an invite can attach a carry space in an account's name. Trust the
            // account only if the carry space has or had a pass, which shows that the account uses
            // it.
            let usage = self.store.usage(&carry.space).await?;
            let has_pass = !usage.passed.is_empty() || !usage.withdrawn.is_empty();
            account = has_pass.then_some(carry.account);
        }

        let now = (self.clock)();
        let may_hide_references = self.store.permit(Deletion::SharedSpace).await?.is_err();
        for planned in &mut plan.spaces {
            if planned.kept_because.is_some() {
                continue;
            }
            let Some(status) = self.store.space_status(&planned.space).await? else {
                continue;
            };
            planned.kept_because = match self.membership(account.as_ref(), &status.row).await? {
                Membership::OnlyMember => None,
                Membership::NotAMember => Some(KeepReason::NotAMember),
                // Keep a space whose retention period has not ended. The host does not record to
                // whom it promised that period, so erasing the space now could break a promise to
                // another member. A deferred account may be hosting the space too.
                Membership::Member | Membership::Unknown => (planned.retain_until > now
                    || may_hide_references)
                    .then_some(KeepReason::Retained),
            };
        }
        Ok(())
    }

    async fn erasure_warnings(
        &self,
        plan: &ErasurePlan,
        addresses: &[String],
    ) -> Result<Vec<String>, AdminError> {
        let service = self.service()?;
        let mut warnings = Vec::new();
        if self.store.pause_state().await?.is_paused {
            warnings.push(
                "The bucket is paused, so the data stays until `holdfast bucket resume`."
                    .to_owned(),
            );
        }

        let is_other = |id: &SubscriptionId| !plan.ids.contains(id);
        for subscription in &plan.subscriptions {
            let balance = subscription
                .ledger
                .balance()
                .amount((self.clock)())
                .micros();
            if balance > 0 {
                let balance = balance.dollars(2);
                let owner = match plan.ids.len() {
                    1 => String::new(),
                    _ => format!(" in {}", subscription.id),
                };
                warnings.push(format!(
                    "The balance of {balance}{owner} is not refunded automatically."
                ));
            }

            if subscription.lifecycle.is_on_hold() {
                warnings.push(
                    "The subscription is suspended. Check that its data is not needed as evidence."
                        .to_owned(),
                );
            }

            if let Some(carry) = &subscription.carry
                && self
                    .store
                    .subscriptions_of(&carry.account)
                    .await?
                    .iter()
                    .any(|sibling| is_other(&sibling.id))
            {
                warnings.push(
                    "Other subscriptions name the same account. They remain, and may belong to other people."
                        .to_owned(),
                );
            }
        }

        let is_shared =
            |planned: &&PlannedSpace| planned.kept_because == Some(KeepReason::OtherSubscriber);
        for PlannedSpace { space, .. } in plan.spaces.iter().filter(is_shared) {
            let references = self.store.references(space).await?.unwrap_or_default();
            let own = SubscriptionId::Space(*space);
            let pays_for_itself =
                |(reference, _): &(Reference, bool)| *reference == Reference::SelfFunded;
            if references.by_subscriptions.iter().any(pays_for_itself) && is_other(&own) {
                warnings.push(format!(
                    "The space {space} has its own subscription, which remains. Any member may be paying for it."
                ));
            }
        }

        for address in addresses {
            let found = service.find_subscriptions(address).await;
            if found.map_err(AdminError::unavailable)?.iter().any(is_other) {
                warnings.push(format!(
                    "{address} also gets reminders for other subscriptions. A link in each of those mails stops them."
                ));
            }
        }

        warnings.extend([
            "The account may subscribe again, and its devices would then upload their data again. Ask the user to remove this host in the app.",
            "The other members of a deleted space lose this host too. To keep the space here, one of them must subscribe first.",
            "A file that no device has downloaded is lost for good. Offer the user an export first.",
            "The ledger and the audit log remain.",
        ].map(str::to_owned));
        let mut seen = BTreeSet::new();
        warnings.retain(|warning| seen.insert(warning.clone()));
        Ok(warnings)
    }
}

impl ErasureView {
    /// Returns one sentence for each thing that the erasure deletes, and then one for each space
    /// that the erasure keeps.
    pub fn effects(&self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(
            self.accounts
                .iter()
                .map(|did| format!("The subscription names the account {did}.")),
        );
        lines.extend(
            self.subscriptions
                .iter()
                .map(|id| format!("Deletes the subscription {id}.")),
        );
        if self.monthly_payments > 0 {
            lines.push(format!(
                "Cancels {}.",
                self.monthly_payments.counted("monthly payment")
            ));
        }
        lines.extend(
            self.addresses
                .iter()
                .map(|address| format!("Removes the address {address}.")),
        );

        let mut spaces: Vec<_> = self.spaces.iter().collect();
        spaces.sort_by_key(|planned| planned.kept_because.is_some());
        lines.extend(
            spaces
                .into_iter()
                .map(|planned| match &planned.kept_because {
                    None => format!(
                        "Deletes the space {} ({}).",
                        planned.space,
                        planned.bytes.size()
                    ),
                    Some(reason) => format!("Keeps the space {}, because {reason}.", planned.space),
                }),
        );
        lines
    }
}

impl From<&PlannedSpace> for ErasedSpaceView {
    fn from(planned: &PlannedSpace) -> ErasedSpaceView {
        let describe = |reason| match reason {
            KeepReason::OtherSubscriber => "it has another subscriber, which its page names",
            KeepReason::AddedByOperator => "the operator added it with `carry add`",
            KeepReason::Suspended => "it is taken down; erase it separately",
            KeepReason::NotAMember => {
                "nothing shows that the subscriber is a member; it is deleted after the retention period"
            }
            KeepReason::Retained => {
                "it may be retained for another member; it is deleted after the retention period"
            }
        };
        ErasedSpaceView {
            space: planned.space.to_string(),
            bytes: planned.bytes,
            kept_because: planned.kept_because.map(describe).map(str::to_owned),
        }
    }
}
