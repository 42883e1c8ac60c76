//! Applies the control changes that any process commits through [`store::Control`].
//!
//! Disconnects, flushes and the pause are separate jobs, so one that waits for the bucket or for a busy
//! space delays no other. A request stays in the database until it has been applied.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{ChangeKind, SpaceChange, StoreError, Topic};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use super::flush_all;
use crate::connection::RouterCommand;
use crate::shared::Shared;
use crate::space::DisconnectCause;

/// Bounds the delay that a lost notification causes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Outbox rows read per run, in addition to those waiting for a disconnect.
const PAGE: usize = 512;

/// The queues of the control jobs.
#[derive(Default)]
pub(super) struct ControlQueues {
    outbox: Queue,
    disconnect: Queue<ContentId>,
    flush: Queue,
    pause: Queue,
}

impl ControlQueues {
    /// Finds the requests that a shard's previous owner left.
    pub(super) fn scan(&self) {
        self.outbox.trigger(());
        self.flush.trigger(());
    }
}

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queues, context) = (&shared.queues.control, || Arc::clone(shared));
    let job = |name| Job::new(name).backoff(POLL_INTERVAL / 8, POLL_INTERVAL / 2);
    runner.spawn(
        job("outbox"),
        &queues.outbox,
        context(),
        |shared, ()| async move { Ok(read_outbox(&shared).await?) },
    );
    let disconnects = job("disconnect")
        .concurrency(16)
        .timeout(Duration::from_secs(15));
    runner.spawn(disconnects, &queues.disconnect, context(), disconnect);
    runner.spawn(job("flush_request"), &queues.flush, context(), flush);
    runner.spawn(job("pause"), &queues.pause, context(), pause);
    for (topic, queue) in [
        (Topic::Control, &queues.outbox),
        (Topic::Maintenance, &queues.flush),
        (Topic::Maintenance, &queues.pause),
    ] {
        let listener = Arc::new(Mutex::new(shared.store.listen(topic, POLL_INTERVAL)));
        let context = (listener, queue.clone());
        runner.spawn_periodic(
            job("control_listener"),
            Duration::ZERO,
            context,
            |(listener, queue)| async move {
                queue.trigger(());
                listener.lock().await.changed().await;
                Ok(())
            },
        );
    }
}

/// Completes, in one batch, the changes that affect no open space, and queues the others.
pub(crate) async fn read_outbox(shared: &Shared) -> Result<Next, StoreError> {
    let disconnects = &shared.queues.control.disconnect;
    let limit = PAGE + disconnects.scan_limit();
    let changes = shared
        .store
        .control()
        .pending_changes(shared.id, None, limit)
        .await?;
    let has_more = changes.len() == limit;
    let (stale, current): (Vec<_>, Vec<_>) = changes
        .into_iter()
        .partition(|change| shared.open_spaces.is_affected(change));
    for change in stale {
        disconnects.trigger(change.space);
    }
    complete(shared, &current).await?;
    Ok(match has_more {
        true if current.is_empty() => Next::After(Duration::from_millis(50)),
        true => Next::Continue,
        false => Next::Done,
    })
}

/// Applies the changes of one open space.
async fn disconnect(shared: Arc<Shared>, space: ContentId) -> Result<Next, Error> {
    let changes = shared
        .store
        .control()
        .pending_changes(shared.id, Some(space), PAGE)
        .await?;
    // All rows carry the same state. The operator's changes determine the close code.
    let mut ordered: Vec<_> = changes.iter().collect();
    ordered.sort_by_key(|change| std::cmp::Reverse(change.kind as u8));
    ordered.dedup_by_key(|change| change.kind);
    for change in ordered {
        let cause = match (change.kind, change.state) {
            (ChangeKind::Reset, Some(_)) => DisconnectCause::RestoreNeeded,
            (ChangeKind::ReadKey, Some(state)) => DisconnectCause::ReadKey(state.read_key),
            (_, state) => DisconnectCause::HostingState(state),
        };
        if shared.open_spaces.is_affected(change) {
            let (done, closed) = oneshot::channel();
            // Either fails only if the router or the space's task has ended, and its peers with it.
            let _ = shared
                .router
                .send(RouterCommand::Disconnect { space, cause, done })
                .await;
            let _ = closed.await;
        }
    }
    complete(&shared, &changes).await?;
    Ok(Next::Done)
}

/// Triggers the jobs that the changes need, then deletes their rows. After a crash or a handover, the
/// next owner's first scan finds the same work.
async fn complete(shared: &Shared, changes: &[SpaceChange]) -> Result<(), StoreError> {
    if changes.is_empty() {
        return Ok(());
    }
    let queues = &shared.queues;
    for change in changes {
        let shard = shared.store.shard_of(&change.space);
        queues.metadata.scan(shard);
        match change.state {
            Some(_) => queues.restore.scan(shard),
            None => queues.delete_space.scan(shard),
        }
        if change
            .state
            .is_some_and(|state| state.policy.is_carry_space)
        {
            queues.passes.scan(shard);
        }
    }
    let ids: Vec<_> = changes.iter().map(|change| change.id).collect();
    shared.store.control().complete_changes(&ids).await
}

/// Answers the flush requests of the owned shards.
async fn flush(shared: Arc<Shared>, (): ()) -> Result<Next, Error> {
    let store = shared.store.control();
    let mut requests = store.flush_status().await?;
    let leases = shared.leases.borrow().clone();
    requests.retain(|request| {
        request.attempted < request.requested && leases.lease_of(request.shard).is_some()
    });
    if requests.is_empty() {
        return Ok(Next::Done);
    }
    let is_flushed = flush_all(&shared).await;
    if !shared.leases.borrow().is_uninterrupted_since(&leases) {
        // A handover is not a failure: each shard's current owner tries again.
        return Ok(Next::Done);
    }
    for request in &requests {
        store.finish_flush(request, is_flushed).await?;
    }
    Ok(Next::Done)
}

/// Follows the pause state, and acknowledges a pause once no step is in progress.
async fn pause(shared: Arc<Shared>, (): ()) -> Result<Next, Error> {
    let store = shared.store.control();
    let state = shared.pause.reload().await?;
    if !store
        .workers_behind(state.version)
        .await?
        .contains(&shared.id)
    {
        return Ok(Next::Done);
    }
    // A hung step must not keep this job from seeing a resume.
    if state.is_paused && timeout(POLL_INTERVAL, shared.pause.drain()).await.is_err() {
        return Ok(Next::Continue);
    }
    store.acknowledge_pause(shared.id, state.version).await?;
    Ok(Next::Done)
}
