//! [`Syncer`], which syncs the account and its spaces once.

use std::sync::Arc;

use futures::FutureExt;
use minca_record::content_id::ContentId;

use crate::account::Spaces;
use crate::folder::FolderError;
use crate::folder::entry::{SpaceEntry, is_same_node};
use crate::reports::{ClientError, Notice, Result, SyncOutcome, parse_node_url, require_synced};
use crate::sync::account::AccountSync;
use crate::sync::sessions::{
    DuringRestore, LinkFailures, PassAge, run_concurrently, run_with_retries,
};
use crate::sync::space::{MirrorCheck, SingleSync, SyncRequest};

/// Runs the single syncs of one client.
#[derive(Clone)]
pub(crate) struct Syncer {
    account: Arc<AccountSync>,
    single: Arc<SingleSync>,
    spaces: Arc<Spaces>,
}

/// One attempt to sync a space.
struct Attempt<'a> {
    space: ContentId,
    /// The result for each host.
    outcomes: Vec<SyncOutcome>,
    /// The hosts that failed after the space had synced with them, as during a mirror's downloads.
    unfinished: Vec<(String, ClientError)>,
    mirrors: MirrorCheck<'a>,
    /// The number of versions that the follow-up has written, or a failure of the whole space.
    /// `None` until the follow-up has run.
    ending: Option<Result<usize>>,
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

    /// Syncs a space, and fails unless at least one host has this device's writes. This does not
    /// wait for a host's restore.
    pub(crate) async fn sync_with_any_host(&self, space: ContentId) -> Result<()> {
        let outcomes = Box::pin(self.sync_one(space, &[], DuringRestore::Proceed))
            .await
            .or_else(ClientError::into_outcomes)?;
        let results = outcomes.into_iter().map(|outcome| match outcome.result {
            Err(ClientError::HostRestoring) => Ok(()),
            result => result.map(drop),
        });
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
        self.sync_one(space, new_nodes, DuringRestore::Wait).await
    }

    pub(crate) async fn sync_one(
        &self,
        space: ContentId,
        new_nodes: &[String],
        during_restore: DuringRestore,
    ) -> Result<Vec<SyncOutcome>> {
        for node in new_nodes {
            parse_node_url(node)?;
        }
        self.spaces.folder().space(space)?;
        let pass_age = self.account.sync_account().await?;
        // The registry may have shown that the account left the space.
        let entries = self.spaces.entry(space)?.into_iter().collect();
        let request = SyncRequest {
            new_nodes,
            pass_age,
            during_restore,
        };
        self.sync_spaces(entries, request).await
    }

    /// See [`Client::sync`](crate::Client::sync).
    pub(crate) async fn sync_all(&self) -> Result<Vec<SyncOutcome>> {
        let pass_age = self.account.sync_account().await?;
        self.sync_user_spaces(pass_age).await
    }

    /// See [`Manual::sync_except`](crate::advanced::Manual::sync_except).
    pub(crate) async fn sync_except(&self, space: ContentId) -> Result<Vec<SyncOutcome>> {
        let pass_age = self.account.sync_account().await?;
        let mut entries = self.spaces.user_spaces()?;
        entries.retain(|entry| entry.space.id() != space);
        self.sync_spaces(entries, SyncRequest::new(pass_age)).await
    }

    /// Like [`sync_all`](Syncer::sync_all), for a caller that has just synced the account.
    pub(crate) async fn sync_user_spaces(&self, pass_age: PassAge) -> Result<Vec<SyncOutcome>> {
        self.sync_spaces(self.spaces.user_spaces()?, SyncRequest::new(pass_age))
            .await
    }

    async fn sync_spaces(
        &self,
        entries: Vec<SpaceEntry>,
        request: SyncRequest<'_>,
    ) -> Result<Vec<SyncOutcome>> {
        let mut mirrors = MirrorCheck::start(&self.spaces)?;
        let synced = async {
            // Erasing the types keeps the callers' futures within the compiler's recursion limit.
            let attempts = run_with_retries(&entries, |entry, earlier| {
                self.attempt(entry, request, &mirrors, earlier).boxed()
            });
            let mut attempts = attempts.boxed().await;

            let endings = run_concurrently(&attempts, |attempt| {
                Box::pin(async move {
                    match attempt.ending {
                        None => Some(self.follow_up(attempt).await),
                        Some(_) => None,
                    }
                })
            });
            let endings = endings.boxed().await;
            for (attempt, ending) in attempts.iter_mut().zip(endings) {
                attempt.ending = attempt.ending.take().or(ending);
            }
            Ok(attempts)
        };
        let attempts = self.account.publish_after(synced).await?;

        let mut outcomes = Vec::new();
        for attempt in attempts {
            outcomes.extend(self.conclude(attempt, &mut mirrors));
        }
        match mirrors.finish() {
            Ok(found) => self
                .spaces
                .notify_all(found.into_iter().map(Notice::MirrorIncomplete)),
            Err(error) => self.spaces.notify(Notice::Failed(error)),
        }
        require_synced(outcomes)
    }

    /// Syncs a space with its hosts. After a failure of the link, the follow-up waits until no
    /// further attempt is due (decision 0052).
    async fn attempt<'a>(
        &self,
        entry: &SpaceEntry,
        request: SyncRequest<'_>,
        mirrors: &MirrorCheck<'a>,
        earlier: Option<Attempt<'a>>,
    ) -> (Attempt<'a>, LinkFailures) {
        let mut attempt = Attempt {
            space: entry.space.id(),
            outcomes: Vec::new(),
            unfinished: Vec::new(),
            mirrors: mirrors.branch(),
            ending: None,
        };
        let synced = async {
            let open = self.spaces.open(entry)?;
            let replica = self.spaces.claim(entry).await?;
            let synced = self.single.sync_space(
                &replica,
                request,
                &mut attempt.mirrors,
                &mut attempt.outcomes,
                &mut attempt.unfinished,
            );
            synced.await.map(|()| open)
        };
        let synced = synced.await;

        let failures = attempt.link_failures();
        if let Some(earlier) = earlier {
            attempt.keep_successes(earlier);
        }
        attempt.ending = match synced {
            Err(error) => Some(Err(error)),
            // The space stays open for the follow-up's claim.
            Ok(_open) if failures.is_empty() => Some(self.follow_up(&attempt).await),
            Ok(_) => None,
        };
        (attempt, failures)
    }

    /// Does the account's part of a space's sync, and returns the number of new versions.
    async fn follow_up(&self, attempt: &Attempt<'_>) -> Result<usize> {
        let outcomes = &attempt.outcomes;
        let reached = outcomes.iter().filter(|outcome| outcome.result.is_ok());
        let reached: Vec<String> = reached.filter_map(|outcome| outcome.url.clone()).collect();
        let mut closings = 0;
        if attempt.mirrors.has_mirrors() || !outcomes.is_empty() {
            closings = self.account.follow_up(attempt.space, &reached).await?;
        }

        if !outcomes.is_empty() {
            Ok(closings)
        } else if self.account.has_active_host()? {
            // A new space gets the account's hosts only when a sync of the account succeeds.
            Err(ClientError::NotYetHosted)
        } else {
            Err(ClientError::NoHost)
        }
    }

    /// Reports the findings of a space's last attempt, and returns its outcomes.
    fn conclude(&self, attempt: Attempt<'_>, mirrors: &mut MirrorCheck<'_>) -> Vec<SyncOutcome> {
        mirrors.merge(attempt.mirrors);
        let errors = attempt.unfinished.into_iter().map(|(_, error)| error);
        self.spaces.notify_all(errors.map(Notice::Failed));

        let mut outcomes = attempt.outcomes;
        match attempt.ending.unwrap_or(Ok(0)) {
            Ok(closings) => {
                for stats in outcomes.iter_mut().flat_map(|outcome| &mut outcome.result) {
                    stats.versions += closings;
                    stats.written += closings;
                }
            }
            Err(error) => outcomes.push(SyncOutcome {
                space: attempt.space,
                url: None,
                result: Err(error),
                has_lost_access: false,
            }),
        }
        outcomes
    }
}

impl Attempt<'_> {
    fn link_failures(&self) -> LinkFailures {
        let mut failures = LinkFailures::default();
        for outcome in &self.outcomes {
            if let (Some(url), Err(error)) = (&outcome.url, &outcome.result) {
                failures.note(url, error);
            }
        }
        for (url, error) in &self.unfinished {
            failures.note(url, error);
        }
        failures
    }

    /// Adds the counts of the hosts with which an `earlier` attempt has completed. Such a host has
    /// all that existed at the call, even if it has failed since.
    fn keep_successes(&mut self, earlier: Attempt<'_>) {
        for earlier in earlier.outcomes {
            let (Some(url), Ok(before)) = (earlier.url, earlier.result) else {
                continue;
            };
            let is_at_host = |outcome: &&mut SyncOutcome| {
                let other = outcome.url.as_ref();
                other.is_some_and(|other| is_same_node(other, &url))
            };
            let Some(outcome) = self.outcomes.iter_mut().find(is_at_host) else {
                continue;
            };

            if let Ok(stats) = &mut outcome.result {
                stats.received += before.received;
                stats.written += before.written;
            } else if !outcome.has_lost_access
                && let Err(error) = std::mem::replace(&mut outcome.result, Ok(before))
            {
                self.unfinished.push((url, error));
            }
        }
    }
}
