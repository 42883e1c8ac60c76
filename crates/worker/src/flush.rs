//! The task that writes to the bucket: segments after a delay and at the stop,
//! and the list of spaces held.
//!
//! No commit and no peer waits for it. What fails is made again in the next
//! round; nothing is marked as written before it is there.
//!
//! Only what belongs to the shards held here is written. Of a shard that comes to be
//! held, what its last holder left is looked for.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bucket::{FlushError, Flushed, flush_space, list_space};
use futures::StreamExt;
use minca_record::content_id::ContentId;
use store::Shard;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep_until};

use crate::housekeeping::Housekeeping;
use crate::shared::Shared;

/// Spaces looked at in one go.
const SPACES_AT_ONCE: usize = 256;
/// Spaces whose records are written at once: after an update that has all of them written anew,
/// one after the other would take hours at a vendor. As many as are read at once.
const LISTED_AT_ONCE: usize = 8;
/// What could not be written is tried again after so long.
const RETRY: Duration = Duration::from_secs(30);
/// What may be asked of the task at once.
const COMMANDS_WAITING: usize = 16;

/// Handle to the task.
pub(crate) struct Flusher {
    commands: mpsc::Sender<Command>,
}

enum Command {
    /// There is a space to delete.
    Delete,
    /// Write everything now; told whether all of it is there.
    Flush {
        done: oneshot::Sender<bool>,
        stop: bool,
    },
}

impl Flusher {
    pub(crate) fn start(shared: Arc<Shared>) -> Flusher {
        let (commands, waiting) = mpsc::channel(COMMANDS_WAITING);
        let task = Task {
            shared,
            to_list: BTreeSet::new(),
        };
        tokio::spawn(task.run(waiting));
        Flusher { commands }
    }

    pub(crate) async fn has_to_delete(&self) {
        self.tell(Command::Delete).await;
    }

    pub(crate) async fn flush(&self) -> bool {
        self.flush_and(false).await
    }

    /// Writes everything and ends the task.
    pub(crate) async fn stop(&self) -> bool {
        self.flush_and(true).await
    }

    async fn flush_and(&self, stop: bool) -> bool {
        let (done, flushed) = oneshot::channel();
        self.tell(Command::Flush { done, stop }).await;
        flushed.await.unwrap_or(false)
    }

    async fn tell(&self, command: Command) {
        if self.commands.send(command).await.is_err() {
            tracing::error!("the task that writes to the bucket is gone");
        }
    }
}

/// What stood in the way of writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failed {
    /// Something about this space or shard, or the store: the others are still to be tried.
    Here,
    /// The bucket. A vendor's takes a while to fail, and each space would wait for it.
    Bucket,
}

struct Task {
    shared: Arc<Shared>,
    /// Shards that may have spaces the bucket doesn't list as they are.
    to_list: BTreeSet<Shard>,
}

impl Task {
    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut held = self.shared.held.clone();
        let mut shards: BTreeSet<Shard> = held.borrow_and_update().shards().collect();
        self.to_list.clone_from(&shards);
        self.list_spaces().await;
        // What an earlier process left, and what could not be written: looked for in the store.
        let mut sweep = Some(Instant::now() + self.shared.config.flush_after);
        // After a failure nothing is tried until the sweep that makes it good, however
        // much is due meanwhile.
        let mut is_failing = false;
        let mut housekeeping = Housekeeping::new(Arc::clone(&self.shared));
        loop {
            let (done, stop, all) = tokio::select! {
                command = commands.recv() => match command {
                    Some(Command::Flush { done, stop }) => (Some(done), stop, true),
                    Some(Command::Delete) => {
                        housekeeping.look_now();
                        continue;
                    }
                    None => return,
                },
                // Where nobody keeps leases any more, none comes to be held.
                Ok(()) = held.changed() => {
                    let now: BTreeSet<Shard> = held.borrow_and_update().shards().collect();
                    let new: Vec<Shard> = now.difference(&shards).copied().collect();
                    shards = now;
                    if new.is_empty() {
                        continue;
                    }
                    self.to_list.extend(new);
                    housekeeping.look_now();
                    self.list_spaces().await;
                    let soon = Instant::now() + self.shared.config.flush_after;
                    sweep = Some(sweep.map_or(soon, |sweep| sweep.min(soon)));
                    continue;
                }
                () = self.shared.due.wait(), if !is_failing => (None, false, false),
                () = housekeeping.is_due(), if !is_failing => {
                    housekeeping.go_on().await;
                    continue;
                }
                () = sleep_until(sweep.unwrap_or_else(|| Instant::now() + RETRY)), if sweep.is_some() => (None, false, true),
            };
            let due = self.shared.due.take(all);
            self.to_list.extend(self.shared.due.take_rows());
            // What was committed may have changed the space's read key, which its row has.
            match all {
                true => self.to_list.extend(&shards),
                false => {
                    let changed = due
                        .iter()
                        .map(|(space, _)| self.shared.store.shard_of(space));
                    self.to_list.extend(changed);
                }
            }
            let mut whole = self.list_spaces().await;
            whole &= match all {
                true => self.write_segments().await,
                false => self.write_spaces(due).await,
            };
            if !whole {
                self.shared.metrics.flushes_failed.inc();
            }
            sweep = match (whole, all) {
                (false, _) => Some(Instant::now() + RETRY.min(self.shared.config.flush_after)),
                (true, true) => None,
                (true, false) => sweep,
            };
            is_failing = !whole;
            self.shared.metrics.flush_failing.set(i64::from(!whole));
            if let Some(done) = done {
                let _ = done.send(whole);
            }
            if stop {
                return;
            }
        }
    }

    /// Writes these spaces, which were due. False if any could not be written.
    async fn write_spaces(&self, due: Vec<(ContentId, u64)>) -> bool {
        let mut whole = true;
        for (space, waits) in due {
            match self.write_due(space, waits).await {
                Ok(()) => {}
                Err(Failed::Here) => whole = false,
                Err(Failed::Bucket) => return false,
            }
        }
        whole
    }

    /// Writes what no segment holds yet. False if any of it could not be written, or no
    /// shard is held.
    async fn write_segments(&self) -> bool {
        let shards: Vec<Shard> = self.shared.held.borrow().shards().collect();
        let mut whole = !shards.is_empty();
        for shard in shards {
            match self.write_segments_of(shard).await {
                Ok(()) => {}
                Err(Failed::Here) => whole = false,
                Err(Failed::Bucket) => return false,
            }
        }
        whole
    }

    async fn write_segments_of(&self, shard: Shard) -> Result<(), Failed> {
        let mut failed = BTreeSet::new();
        loop {
            if self.shared.held.borrow().lease_of(shard).is_none() {
                // Lost meanwhile, with what was yet to be written of it.
                return Err(Failed::Here);
            }
            let spaces = match self
                .shared
                .store
                .spaces_to_segment(shard, SPACES_AT_ONCE + failed.len())
                .await
            {
                Ok(spaces) => spaces,
                Err(_) => return Err(Failed::Here),
            };
            let mut any = false;
            for space in spaces {
                if failed.contains(&space) {
                    continue;
                }
                any = true;
                match self.write_space(space).await {
                    Ok(()) => {}
                    Err(Failed::Here) => drop(failed.insert(space)),
                    Err(Failed::Bucket) => return Err(Failed::Bucket),
                }
            }
            if !any {
                return match failed.is_empty() {
                    true => Ok(()),
                    false => Err(Failed::Here),
                };
            }
        }
    }

    /// Which of the two it is that fails.
    async fn failed(&self) -> Failed {
        match self.shared.bucket.probe().await {
            Ok(()) => Failed::Here,
            Err(_) => Failed::Bucket,
        }
    }

    /// Writes the segments that what waited in a space fills, or one. What is left came last, and
    /// waits until it fills another or is due itself: an import would otherwise have a small one
    /// after each that is full.
    async fn write_due(&self, space: ContentId, mut waits: u64) -> Result<(), Failed> {
        loop {
            let flushed = self.write_segment(space).await?;
            if !flushed.more {
                return Ok(());
            }
            waits = waits.saturating_sub(flushed.bytes);
            if waits < self.shared.config.segment_bytes as u64 {
                self.shared.due.committed(space, waits);
                return Ok(());
            }
        }
    }

    /// Writes all of a space that no segment holds yet.
    async fn write_space(&self, space: ContentId) -> Result<(), Failed> {
        while self.write_segment(space).await?.more {}
        Ok(())
    }

    async fn write_segment(&self, space: ContentId) -> Result<Flushed, Failed> {
        let Some(lease) = self.shared.lease_for(&space) else {
            // Whoever comes to hold its shard looks for it.
            return Ok(Flushed::default());
        };
        let Some(fresh) = fresh_id() else {
            return Err(Failed::Here);
        };
        let flushed = flush_space(
            &*self.shared.store,
            &self.shared.bucket,
            &lease,
            &space,
            fresh,
            seconds_since_1970(),
            self.shared.config.segment_bytes,
        );
        match flushed.await {
            Ok(flushed) => {
                self.shared.metrics.segments.inc_by(flushed.segments);
                Ok(flushed)
            }
            // The store's failures are said elsewhere.
            Err(FlushError::Store(_)) => Err(Failed::Here),
            Err(error) => {
                tracing::error!(%error, "a space's versions could not be written to the bucket");
                Err(self.failed().await)
            }
        }
    }

    /// Has the bucket list the spaces as they are of the shards where that may have changed
    /// (08 §14.1). False where it could not.
    async fn list_spaces(&mut self) -> bool {
        let mut whole = true;
        // The sweep that makes a failure good looks at all shards.
        for shard in std::mem::take(&mut self.to_list) {
            match self.list_spaces_of(shard).await {
                Ok(()) => {}
                Err(Failed::Here) => whole = false,
                Err(Failed::Bucket) => return false,
            }
        }
        whole
    }

    async fn list_spaces_of(&self, shard: Shard) -> Result<(), Failed> {
        let mut failed = BTreeSet::new();
        loop {
            let Some(lease) = self.shared.held.borrow().lease_of(shard) else {
                // Whoever comes to hold it looks for it.
                return Ok(());
            };
            let limit = SPACES_AT_ONCE + failed.len();
            let page = self.shared.store.spaces_to_list(shard, limit).await;
            let mut page = page.map_err(|_| Failed::Here)?;
            page.retain(|unlisted| !failed.contains(&unlisted.row.space));
            if page.is_empty() {
                return match failed.is_empty() {
                    true => Ok(()),
                    false => Err(Failed::Here),
                };
            }
            // Once they are listed nobody finds out any more that another process changed them.
            if let Some(carrying) = &self.shared.carrying
                && carrying.others_write()
            {
                carrying.rows_changed();
            }
            let (store, bucket) = (&*self.shared.store, &self.shared.bucket);
            let listing = futures::stream::iter(page).map(async |unlisted| {
                let listed = list_space(store, bucket, &lease, &unlisted).await;
                (unlisted.row.space, listed)
            });
            let mut listing = pin!(listing.buffer_unordered(LISTED_AT_ONCE));
            while let Some((space, listed)) = listing.next().await {
                match listed {
                    Ok(()) => {}
                    // The store's failures are said elsewhere.
                    Err(FlushError::Store(_)) => return Err(Failed::Here),
                    Err(error) => {
                        tracing::error!(%error, "a space's record could not be written to the bucket");
                        if self.failed().await == Failed::Bucket {
                            return Err(Failed::Bucket);
                        }
                        failed.insert(space);
                    }
                }
            }
        }
    }
}

/// The id of a new store writer.
pub(crate) fn fresh_id() -> Option<[u8; 16]> {
    let mut fresh = [0; 16];
    if let Err(error) = getrandom::fill(&mut fresh) {
        tracing::error!(%error, "the system gave no random bytes");
        return None;
    }
    Some(fresh)
}

/// The time now, for documents that say when they were written.
pub(crate) fn seconds_since_1970() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}
