//! The account's part of a watch: its list of spaces, its passes and its hosts' notices.

use std::collections::BTreeSet;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::api::sync::PassAge;
use crate::api::{Member, Notice, Result, Session};
use crate::folder::entry::SpaceEntry;
use crate::replica::Replica;
use crate::sync::SyncStatus;

/// The interval between syncs of the account. Hosts do not push their notices.
const SYNC_INTERVAL: Duration = Duration::from_secs(3600);

/// The delay after a failed sync. It doubles with each failure.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Schedules and runs the syncs of the account. A running sync has the member to itself.
pub(super) struct AccountSync {
    running: Option<BoxFuture<'static, AccountOutcome>>,
    due_at: Instant,
    /// The delay that followed the last sync, if that failed.
    retry_delay: Option<Duration>,
}

pub(super) struct AccountOutcome {
    pub(super) pass_age: PassAge,
    /// The open spaces that the account has left. The next sync drops them, if they are closed by then.
    pub(super) departed: BTreeSet<ContentId>,
    has_failed: bool,
}

impl AccountSync {
    pub(super) fn new() -> AccountSync {
        AccountSync {
            running: None,
            due_at: Instant::now(),
            retry_delay: None,
        }
    }

    /// Makes a sync due. If one is running, another follows it.
    pub(super) fn request(&mut self) {
        self.due_at = Instant::now();
    }

    /// Makes a sync due if the last one failed.
    pub(super) fn retry_now(&mut self) {
        if self.retry_delay.is_some() {
            self.request();
        }
    }

    /// Cancels a running sync, which releases the member, and makes another due.
    pub(super) fn cancel(&mut self) {
        self.running = None;
        self.request();
    }

    /// Returns when the next sync is due, unless one is running.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.running.is_none().then_some(self.due_at)
    }

    /// Starts a sync. `open` lists each open space with its hosts.
    pub(super) fn start(
        &mut self,
        mut member: OwnedMutexGuard<Member>,
        open: Vec<(ContentId, Vec<String>)>,
    ) {
        self.due_at = Instant::now() + SYNC_INTERVAL;
        member.watched.open = open.iter().map(|(space, _)| *space).collect();
        self.running = Some(Box::pin(async move {
            let pass_age = match Box::pin(sync(&mut member, open)).await {
                Ok(pass_age) => pass_age,
                Err(error) => {
                    member.notices.push(Notice::Failed(error));
                    PassAge::Established
                }
            };
            AccountOutcome {
                pass_age,
                departed: std::mem::take(&mut member.watched).departed,
                has_failed: member.notices.iter().any(Notice::is_failure),
            }
        }));
    }

    /// Is ready when a running sync ends.
    pub(super) fn poll_finished(&mut self, context: &mut Context<'_>) -> Poll<AccountOutcome> {
        let Some(running) = &mut self.running else {
            return Poll::Pending;
        };
        let outcome = ready!(running.poll_unpin(context));
        self.running = None;
        let delay = self
            .retry_delay
            .map_or(FIRST_RETRY_DELAY, |delay| (2 * delay).min(SYNC_INTERVAL));
        self.retry_delay = outcome.has_failed.then_some(delay);
        if outcome.has_failed {
            self.due_at = self.due_at.min(Instant::now() + delay);
        }
        Poll::Ready(outcome)
    }
}

async fn sync(member: &mut Member, open: Vec<(ContentId, Vec<String>)>) -> Result<PassAge> {
    let pass_age = Box::pin(member.sync_account()).await?;
    for (space, nodes) in open {
        let Some(entry) = member.entry(space)? else {
            continue;
        };
        for node in nodes {
            Box::pin(member.check_space(&entry, &node)).await?;
        }
    }
    Ok(pass_age)
}

/// Notices at once when another device changes the account registry, for example by joining a space. It
/// follows the registry in a copy in memory, because the member's calls open the one on disk.
pub(super) struct RegistryListener {
    replica: Replica,
    session: Session,
    compared_revision: u64,
}

impl RegistryListener {
    pub(super) fn new(member: &Member, registry: SpaceEntry) -> Result<RegistryListener> {
        Ok(RegistryListener {
            replica: Replica::in_memory(&registry.space, member.folder.account())?,
            session: Session::new(registry.nodes),
            compared_revision: 0,
        })
    }

    pub(super) fn set_hosts(&mut self, urls: Vec<String>) {
        self.session.set_hosts(&mut self.replica, urls);
    }

    /// Is ready after each step of the session. Failures are ignored, because the account's sync reports them.
    pub(super) fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.session
            .poll_event(context, &mut self.replica)
            .map(drop)
    }

    /// Returns whether versions have arrived since the last call that the registry on disk lacks.
    pub(super) fn has_news(&mut self, member: &mut Member) -> Result<bool> {
        let revision = self.replica.store().revision();
        let is_level = self.session.status(&self.replica) == Some(SyncStatus::Level);
        if !is_level || revision == self.compared_revision {
            return Ok(false);
        }
        self.compared_revision = revision;
        let registry = member.open_registry()?;
        let mut versions = self.replica.store().versions();
        Ok(versions.any(|version| !registry.store().contains(&version.id())))
    }
}
