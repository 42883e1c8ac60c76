//! [`Syncer`], which syncs the account and its spaces once.

use std::sync::Arc;

use futures::FutureExt;
use minca_record::content_id::ContentId;

use crate::account::Spaces;
use crate::folder::FolderError;
use crate::folder::entry::SpaceEntry;
use crate::reports::{ClientError, Notice, Result, SyncOutcome, parse_node_url, require_synced};
use crate::sync::account::AccountSync;
use crate::sync::sessions::PassAge;
use crate::sync::space::{MirrorCheck, SingleSync};

/// Runs the single syncs of one client.
#[derive(Clone)]
pub(crate) struct Syncer {
    account: Arc<AccountSync>,
    single: Arc<SingleSync>,
    spaces: Arc<Spaces>,
}

impl Syncer {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        single: Arc<SingleSync>,
        account: Arc<AccountSync>,
    ) -> Syncer {
        Syncer {
            account,
            single,
            spaces,
        }
    }

    /// Syncs a space, and fails unless at least one host succeeds.
    pub(crate) async fn sync_with_any_host(&self, space: ContentId) -> Result<()> {
        let outcomes = Box::pin(self.sync(space, &[]))
            .await
            .or_else(ClientError::into_outcomes)?;
        let results = outcomes.into_iter().map(|outcome| outcome.result.map(drop));
        results
            .reduce(Result::or)
            .unwrap_or(Err(FolderError::NoSpace(space).into()))
    }

    /// See [`Manual::sync`](crate::advanced::Manual::sync).
    pub(crate) async fn sync(
        &self,
        space: ContentId,
        new_nodes: &[String],
    ) -> Result<Vec<SyncOutcome>> {
        for node in new_nodes {
            parse_node_url(node)?;
        }
        self.spaces.folder().space(space)?;
        let pass_age = self.account.sync_account().await?;
        // The registry may have shown that the account left the space.
        let entries = self.spaces.entry(space)?.into_iter().collect();
        self.sync_spaces(entries, new_nodes, pass_age).await
    }

    /// See [`Client::sync`](crate::Client::sync).
    pub(crate) async fn sync_all(&self) -> Result<Vec<SyncOutcome>> {
        let pass_age = self.account.sync_account().await?;
        self.sync_user_spaces(pass_age).await
    }

    /// Like [`sync_all`](Syncer::sync_all), for a caller that has just synced the account.
    pub(crate) async fn sync_user_spaces(&self, pass_age: PassAge) -> Result<Vec<SyncOutcome>> {
        self.sync_spaces(self.spaces.user_spaces()?, &[], pass_age)
            .await
    }

    async fn sync_spaces(
        &self,
        entries: Vec<SpaceEntry>,
        new_nodes: &[String],
        pass_age: PassAge,
    ) -> Result<Vec<SyncOutcome>> {
        let mut mirrors = MirrorCheck::start(&self.spaces)?;
        let synced = async {
            let mut all = Vec::new();
            for entry in entries {
                let mut outcomes = Vec::new();
                let synced =
                    self.sync_space(&entry, new_nodes, pass_age, &mut mirrors, &mut outcomes);
                // Erasing the type keeps the callers' futures within the compiler's recursion limit.
                let failure = synced.boxed().await.err().map(|error| SyncOutcome {
                    space: entry.space.id(),
                    url: None,
                    result: Err(error),
                    has_lost_access: false,
                });
                all.extend(outcomes.into_iter().chain(failure));
            }
            Ok(all)
        };
        let outcomes = self.account.publish_after(synced).await?;
        match mirrors.finish() {
            Ok(found) => self
                .spaces
                .notify_all(found.into_iter().map(Notice::MirrorIncomplete)),
            Err(error) => self.spaces.notify(Notice::Failed(error)),
        }
        require_synced(outcomes)
    }

    async fn sync_space(
        &self,
        entry: &SpaceEntry,
        new_nodes: &[String],
        pass_age: PassAge,
        mirrors: &mut MirrorCheck<'_>,
        outcomes: &mut Vec<SyncOutcome>,
    ) -> Result<()> {
        // The space stays open between the two claims.
        let _open = self.spaces.open(entry)?;
        let replica = self.spaces.claim(entry).await?;
        self.single
            .sync_space(&replica, new_nodes, pass_age, mirrors, outcomes)
            .await?;
        drop(replica);
        let reached = outcomes.iter().filter(|outcome| outcome.result.is_ok());
        let reached: Vec<String> = reached.filter_map(|outcome| outcome.url.clone()).collect();
        if mirrors.has_mirrors() || !outcomes.is_empty() {
            let closings = self.account.follow_up(entry.space.id(), &reached).await?;
            for stats in outcomes.iter_mut().flat_map(|outcome| &mut outcome.result) {
                stats.versions += closings;
                stats.written += closings;
            }
        }
        if !outcomes.is_empty() {
            Ok(())
        } else if self.account.has_active_host()? {
            // A new space gets the account's hosts only when a sync of the account succeeds.
            Err(ClientError::NotYetHosted)
        } else {
            Err(ClientError::NoHost)
        }
    }
}
