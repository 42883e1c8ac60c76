//! What the console's forms change, and the current state of each such thing.
//!
//! A state covers only what bears on its form. A colleague's unrelated change, or a storage charge,
//! does not outdate a page.

use std::collections::BTreeSet;
use std::fmt::Debug;

use billing::ledger::Event;
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{DecisionKey, SuspensionTarget};

use super::{Admin, AdminError};
use crate::spaces::parse_space;
use crate::subscription_views::describe_charges_in_grant;
use crate::subscriptions::parse_id;
use crate::suspensions::targets_of;
use crate::transfers::parse_transfer_id;
use crate::{AccountView, OperatorView, TransferView};

/// The value of `seen` in a form into which the operator types the subject's name. Such a form
/// only creates: it matches a state that [`State::is_vacant`].
pub(super) const VACANT: &str = "vacant";

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Subject {
    /// One part of the subscription with this id.
    Subscription(String, Part),
    Takedown(String),
    /// The admission of the account with this DID.
    Admission(String),
    Operator(String),
    Transfer(String),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Part {
    Balance,
    Suspension,
    Quota,
    Allowances,
    PaidUntil,
    MonthlyPayments,
    Addresses,
    Existence,
}

pub(super) struct State {
    /// The value of a form's field `seen`.
    pub(super) fingerprint: String,
    /// The state in sentences.
    pub(super) text: String,
    /// Whether creating the subject would replace nothing.
    is_vacant: bool,
    /// The page to show if the subject has none of its own, or has lost it.
    pub(super) other_page: Option<String>,
}

impl Subject {
    /// The id of the subscription, space, account, operator or transfer.
    pub(super) fn target(&self) -> &str {
        match self {
            Subject::Subscription(id, _)
            | Subject::Takedown(id)
            | Subject::Admission(id)
            | Subject::Operator(id)
            | Subject::Transfer(id) => id,
        }
    }

    /// Reads the current state. A page must call this before it reads what it shows, so that its
    /// forms never claim a newer state than the operator saw.
    pub(super) async fn state(&self, admin: &Admin) -> Result<State, AdminError> {
        Ok(match self {
            Subject::Subscription(id, part) => {
                Box::pin(State::of_subscription(admin, parse_id(id)?, *part)).await?
            }
            Subject::Takedown(space) => State::of_takedown(admin, parse_space(space)?).await?,
            Subject::Admission(account) => match admin.find_account(account).await? {
                Some(found) => State::of_account(&found),
                None => State::vacant(format!(
                    "The account {account} is neither admitted nor waiting."
                )),
            },
            Subject::Operator(name) => match admin.named_operator(name).await? {
                Some(found) => State::of_operator(&OperatorView::new(found, (admin.clock)())),
                None => State::vacant(format!("The operator “{name}” has no token.")),
            },
            Subject::Transfer(id) => {
                State::of_transfer(&admin.transfer(parse_transfer_id(id)?).await?)
            }
        })
    }
}

impl State {
    /// `version` is whatever must not change between a page and its form.
    fn new(version: impl Debug, text: String) -> State {
        State {
            fingerprint: ContentId::of(format!("{version:?}").as_bytes()).to_string(),
            text,
            is_vacant: false,
            other_page: None,
        }
    }

    fn vacant(text: String) -> State {
        State {
            is_vacant: true,
            ..State::new(VACANT, text)
        }
    }

    pub(super) fn matches(&self, seen: &str) -> bool {
        seen == self.fingerprint || (seen == VACANT && self.is_vacant)
    }

    pub(super) fn of_account(view: &AccountView) -> State {
        let account = &view.account;
        let Some(by) = &view.admitted_by else {
            let text = format!("The account {account} is waiting for approval.");
            return State {
                is_vacant: true,
                ..State::new("waiting", text)
            };
        };
        let note = match &view.note {
            Some(note) => format!("the note “{note}”"),
            None => "no note".to_owned(),
        };
        let date = view.at.date();
        let text = format!("The account {account} is admitted, by {by} on {date}, with {note}.");
        State::new((by, view.at, &view.note), text)
    }

    pub(super) fn of_operator(view: &OperatorView) -> State {
        let OperatorView { name, role, .. } = view;
        let date = view.expires_at.date();
        let text = if view.is_expired {
            format!("The token of the operator “{name}” expired on {date}.")
        } else {
            format!(
                "The operator “{name}” has a token with the role {role} until {date}. To replace \
                 it, revoke it first."
            )
        };
        State {
            is_vacant: view.is_expired,
            ..State::new((role, view.expires_at), text)
        }
    }

    pub(super) fn of_transfer(view: &TransferView) -> State {
        let payee = view.subscription.as_ref();
        let text = format!(
            "The transfer of {} is {}{}.",
            view.amount.dollars(6),
            view.state,
            payee.map(|id| format!(" to {id}")).unwrap_or_default()
        );
        State::new((&view.state, payee), text)
    }

    async fn of_takedown(admin: &Admin, space: ContentId) -> Result<State, AdminError> {
        let revision = suspension_revision(admin, &SuspensionTarget::Space(space)).await?;
        let facts = admin.store.space_facts(&space).await?;
        let is_known = admin.store.references(&space).await?.is_some();
        let has_data = facts.is_some_and(|facts| !facts.is_deleting);

        let takedown = match revision {
            Some(_) => "The space is taken down.",
            None => "The space is not taken down.",
        };
        let data = if has_data {
            ""
        } else {
            " The host keeps none of its data."
        };
        Ok(State {
            other_page: (!is_known).then(|| "/console/spaces".to_owned()),
            ..State::new(revision, format!("{takedown}{data}"))
        })
    }

    async fn of_subscription(
        admin: &Admin,
        id: SubscriptionId,
        part: Part,
    ) -> Result<State, AdminError> {
        let now = (admin.clock)();
        let Some(subscription) = admin.store.subscription(&id).await? else {
            let text = match admin.store.deleted_at(&id, now).await? {
                Some(_) => "The subscription no longer exists.",
                None => "The host has no such subscription.",
            };
            return Ok(State {
                other_page: Some(format!("/console/subscriptions?q={id}")),
                ..State::vacant(text.to_owned())
            });
        };

        let lifecycle = &subscription.lifecycle;
        Ok(match part {
            Part::Balance => {
                let mut entries = admin.store.ledger_entries(&id).await?;
                entries.retain(|entry| entry.event.amount() != Money::ZERO);
                let balance = subscription.ledger.balance().amount(now).micros();
                let credits = entries
                    .iter()
                    .filter(|entry| matches!(entry.event, Event::Credit(_)));
                let latest = credits.max_by_key(|entry| entry.at).map(|entry| {
                    let amount = entry.event.amount().micros().dollars(2);
                    format!(
                        " The latest credit is {amount}, from {} UTC.",
                        entry.at.time()
                    )
                });
                let latest = latest.unwrap_or_default();
                let text = format!("The balance is {}.{latest}", balance.dollars(2));
                State::new(entries.len(), text)
            }
            Part::Suspension => State::of_suspensions(admin, &targets_of(&subscription)).await?,
            Part::Quota => {
                let quota = subscription.quota(&admin.service()?.policy(), now);
                let size = quota.map_or("unlimited".to_owned(), u64::size);
                let text = match subscription.quota {
                    Some(custom) if quota.is_none() => format!(
                        "The quota is {} on the free plan. The paid plan has none.",
                        custom.size()
                    ),
                    Some(_) => format!("The quota is {size} (custom)."),
                    None => format!("The quota is {size} (the default)."),
                };
                State::new(subscription.quota, text)
            }
            Part::Allowances => {
                let basis = lifecycle.allowance_size.map(u64::size);
                let text = match basis {
                    Some(size) => format!("The allowances are raised to those for {size}."),
                    None => "The allowances are those of the plan.".to_owned(),
                };
                State::new(lifecycle.allowance_size, text)
            }
            Part::PaidUntil => {
                let mut text = match subscription.paid_until {
                    0 => "No paid period is granted.".to_owned(),
                    until => format!("The granted period ends on {}.", until.date()),
                };
                if let Some(warning) = describe_charges_in_grant(&subscription, now) {
                    text = format!("{text} {warning}");
                }
                State::new(subscription.paid_until, text)
            }
            Part::MonthlyPayments => {
                let monthly = admin.payments_of(&id).await?.monthly;
                let ids: Vec<_> = monthly.iter().map(|each| &each.renewal.id).collect();
                let count = (ids.len() as u64).counted("monthly payment");
                State::new(ids, format!("The subscription now has {count}."))
            }
            Part::Addresses => {
                let rows = admin.store.recipients_of(&id).await?;
                let ids: BTreeSet<_> = rows.iter().map(|row| row.id).collect();
                let text = match ids.len() {
                    1 => "The subscription now has 1 reminder address.".to_owned(),
                    count => format!("The subscription now has {count} reminder addresses."),
                };
                State::new(ids, text)
            }
            // The erasure itself compares what it would delete with its preview.
            Part::Existence => State::new(part, "The subscription is not erased.".to_owned()),
        })
    }

    /// `targets` are a subscription's own, and then its account's.
    async fn of_suspensions(
        admin: &Admin,
        targets: &[SuspensionTarget],
    ) -> Result<State, AdminError> {
        let mut revisions = Vec::new();
        for target in targets {
            revisions.extend(
                suspension_revision(admin, target)
                    .await?
                    .map(|at| (target, at)),
            );
        }
        let text = match revisions[..] {
            [] => "The subscription is not suspended.",
            [(SuspensionTarget::Account(_), _)] => {
                "The subscription has no suspension of its own, but its account is still suspended."
            }
            _ if admin.is_suspension_pending(targets).await? => "The suspension is pending.",
            _ => "The suspension is in effect.",
        };
        Ok(State::new(revisions, text.to_owned()))
    }
}

async fn suspension_revision(
    admin: &Admin,
    target: &SuspensionTarget,
) -> Result<Option<u64>, AdminError> {
    let id = DecisionKey::suspension(target).id();
    Ok(admin.store.decision_revision(&id).await?)
}
