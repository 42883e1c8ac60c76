//! Tells support which warnings a subscription got, and why its data is gone.

use std::cmp::Reverse;

use backup::Recipient;
use billing::subscription::Subscription;
use control_plane::wording::FormatNumber;
use minca_hosting::subscription::SubscriptionId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Admin;
use super::error::AdminError;

/// How many of a subscription's mails are listed.
const LISTED_MAILS: usize = 40;

/// A reminder that the host has mailed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MailView {
    /// When it was mailed, in seconds since 1970.
    pub at: u64,
    /// The address. Only the roles `support` and `admin` see it.
    pub address: Option<String>,
    /// Its subject line.
    pub subject: String,
    /// Whether the SMTP server reported that the mailbox does not exist.
    pub bounced: bool,
}

impl MailView {
    /// Lists the latest mails to `recipients`, newest first.
    pub(super) fn list(recipients: &[Recipient], shows_addresses: bool) -> Vec<MailView> {
        let mut views = Vec::new();
        for recipient in recipients {
            views.extend(recipient.mails.iter().rev().map(|mail| MailView {
                at: mail.at,
                address: shows_addresses.then(|| recipient.address.as_str().to_owned()),
                subject: mail.subject.clone(),
                bounced: mail.has_bounced,
            }));
        }
        views.sort_by_key(|view| Reverse(view.at));
        views.truncate(LISTED_MAILS);
        views
    }

    /// The mail in one line.
    pub fn describe(&self) -> String {
        let address = self
            .address
            .as_ref()
            .map(|address| format!(" to {address}"));
        let bounce = if self.bounced { " (bounced)" } else { "" };
        format!(
            "{}{}{bounce}: {}",
            self.at.time(),
            address.unwrap_or_default(),
            self.subject
        )
    }
}

impl Admin {
    /// Says whether the data of `id` has expired or was erased, if it is gone. `stored` is the
    /// subscription, if it still exists.
    pub(super) async fn explain_deletion(
        &self,
        id: &SubscriptionId,
        stored: Option<&Subscription>,
    ) -> Result<Option<String>, AdminError> {
        let subject = match id {
            SubscriptionId::Account(did) => format!("The subscription {did}"),
            SubscriptionId::Space(space) => format!("The space {space}"),
        };

        // A subscription may have returned after an erasure, and then expired.
        let deleted_at = stored.and_then(Subscription::data_deleted_at);
        let has_expired = deleted_at > stored.map(|stored| stored.created_at);
        if !has_expired && let Some(erasure) = self.store.last_erasure(id).await? {
            let date = erasure.at.date();
            return Ok(Some(format!(
                "{subject} was erased on {date} by {}.",
                erasure.by
            )));
        }

        let deleted_at = deleted_at.or(self.store.deleted_at(id, (self.clock)()).await?);
        Ok(deleted_at.map(|at| {
            format!(
                "{subject} has expired: nothing retained its data any longer, so the host deleted \
                 it on {}.",
                at.date()
            )
        }))
    }
}
