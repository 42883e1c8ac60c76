//! Reports the settings that are not in force yet, because they take something from subscribers.

use std::sync::Arc;

use anyhow::Result;
use control_plane::web::{APPROVAL_DELAYED, describe_rises_for_staff};

use super::Storage;

impl Storage {
    /// The name and the text of each line.
    pub(super) async fn coming_changes(self: Arc<Self>) -> Result<Vec<(&'static str, String)>> {
        let (Some(database), Ok(Some(settings))) = (&self.database, self.config.hosting()) else {
            return Ok(Vec::new());
        };
        let Some(commitments) = database.store().commitments().await? else {
            return Ok(Vec::new());
        };

        let rises = describe_rises_for_staff(&commitments.apply(&settings));
        let mut lines: Vec<_> = rises.into_iter().map(|text| ("price", text)).collect();
        if commitments.delays_approval(&settings) {
            lines.push(("approval", APPROVAL_DELAYED.to_owned()));
        }
        Ok(lines)
    }
}
