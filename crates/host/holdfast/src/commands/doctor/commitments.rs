//! Reports the decisions that are not in force: changes that wait, and kinds of a later build.

use std::sync::Arc;

use anyhow::Result;
use control_plane::wording::{
    APPROVAL_DELAYED, describe_closing_for_staff, describe_schedule_for_staff,
};

use super::{Finding, Storage};

impl Storage {
    pub(super) async fn unknown_decisions(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let kinds = database.store().unknown_decision_kinds().await?;
        Ok((!kinds.is_empty()).then(|| {
            Finding::Warn(format!(
                "a later build has stored kinds of decision that this one keeps, but does not \
                 apply: {}. Upgrade to apply them",
                kinds.join(", ")
            ))
        }))
    }

    /// The name and the text of each line.
    pub(super) async fn coming_changes(self: Arc<Self>) -> Result<Vec<(&'static str, String)>> {
        let (Some(database), Ok(Some(settings))) = (&self.database, self.config.hosting()) else {
            return Ok(Vec::new());
        };
        let store = database.store();
        if let Some(date) = store.closing().await?.date() {
            let remains = store.remains_after(date).await?;
            let deletable_at = remains.deletable_at(date, &settings);
            let text = describe_closing_for_staff(date, deletable_at, remains.monthly_payments);
            return Ok(vec![("closing", text)]);
        }
        let Some(commitments) = store.commitments().await? else {
            return Ok(Vec::new());
        };

        let changes = describe_schedule_for_staff(&commitments.apply(&settings));
        let mut lines: Vec<_> = changes.into_iter().map(|text| ("price", text)).collect();
        if commitments.delays_approval(&settings) {
            lines.push(("approval", APPROVAL_DELAYED.to_owned()));
        }
        Ok(lines)
    }
}
