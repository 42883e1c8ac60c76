//! The task that proves spaces in the background: one at a time, slowly, the one that was
//! proven longest ago first. What is wrong with files it mends.

use std::collections::BTreeSet;
use std::sync::Arc;

use bucket::{FlushError, Pace, Progress, Proof, mend_files, prove_only_files, prove_space};
use minca_record::content_id::ContentId;
use store::Shard;
use tokio::sync::{mpsc, watch};
use tokio::time::Duration;

use crate::lease::Leases;
use crate::router::Order;
use crate::shared::Shared;
use crate::stale_space;

/// A twentieth of one processor.
const PACE: Pace = Pace {
    threads: 1,
    rests: 19,
};

/// Memory that a proof takes for each version, about.
const VERSION_BYTES: u64 = 200;

/// The part of what spaces in use may take that a proof may take beside it.
const PART_OF_MEMORY: u64 = 4;

/// The outcome for a space whose files alone are proven, since its versions would take more memory than
/// that.
const TOO_LARGE: &str = "too_large";

/// Spaces looked up at once in each shard.
const AT_ONCE: usize = 16;

/// The store is asked at least so often, and the metric is as old at most.
const LOOK_EVERY: Duration = Duration::from_secs(3_600);

/// Between two looks where spaces are to be proven all the time, as in a test.
const SHORTEST_WAIT: Duration = Duration::from_millis(10);

/// Runs until nobody keeps the leases any more.
pub(crate) async fn run(shared: Arc<Shared>, orders: mpsc::Sender<Order>) {
    let held = shared.held.clone();
    let scrubber = Scrubber {
        shared,
        orders,
        put_off: BTreeSet::new(),
    };
    tokio::select! {
        // First: a store that is being closed is asked for nothing.
        biased;
        () = until_over(held) => {}
        () = scrubber.go_on() => {}
    }
}

/// Waits until nobody keeps the leases any more.
pub(crate) async fn until_over(mut held: watch::Receiver<Leases>) {
    while held.changed().await.is_ok() {}
}

struct Scrubber {
    shared: Arc<Shared>,
    orders: mpsc::Sender<Order>,
    /// Spaces that could not be proven, until all others were.
    put_off: BTreeSet<ContentId>,
}

impl Scrubber {
    async fn go_on(mut self) {
        let after = self.shared.config.prove_after;
        loop {
            let (mut oldest, mut due) = (Duration::ZERO, Vec::new());
            let shards: Vec<Shard> = self.shared.held.borrow().shards().collect();
            for shard in shards {
                let limit = AT_ONCE + self.put_off.len();
                // What fails is said elsewhere, and looked for again.
                let found = self.shared.store.spaces_to_prove(shard, limit).await;
                for (space, ago) in found.unwrap_or_default() {
                    oldest = oldest.max(ago);
                    if ago >= after && !self.put_off.contains(&space) {
                        due.push((ago, space));
                    }
                }
            }
            let seconds = i64::try_from(oldest.as_secs()).unwrap_or(i64::MAX);
            self.shared.metrics.oldest_proof.set(seconds);
            if let Some((_, space)) = due.into_iter().max_by_key(|(ago, _)| *ago) {
                let shared = Arc::clone(&self.shared);
                if shared
                    .pause
                    .unless_paused(self.prove(space))
                    .await
                    .is_none()
                {
                    // The metric goes on meanwhile.
                    let _ = tokio::time::timeout(LOOK_EVERY, shared.pause.is_over()).await;
                }
                continue;
            }
            self.put_off.clear();
            let left = after.saturating_sub(oldest);
            // Where nothing is left, some were put off.
            let next = if left.is_zero() { after } else { left };
            tokio::time::sleep(next.clamp(SHORTEST_WAIT, LOOK_EVERY)).await;
        }
    }

    async fn prove(&mut self, space: ContentId) {
        let outcome = match self.outcome(&space).await {
            Ok(outcome) => outcome,
            Err(error) => {
                // The store's failures are said elsewhere.
                if let FlushError::Bucket(error) = error {
                    tracing::warn!(%error, "a space could not be proven; tried again later");
                }
                "failed"
            }
        };
        let metrics = &self.shared.metrics;
        metrics.proofs.with_label_values(&[outcome]).inc();
        let is_proven = match self.shared.lease_for(&space) {
            Some(lease) if matches!(outcome, "good" | "mended" | "differs" | TOO_LARGE) => {
                let is_whole = outcome == "good";
                let marked = self.shared.store.mark_proven(&lease, &space, is_whole);
                marked.await.is_ok()
            }
            _ => false,
        };
        if !is_proven {
            self.put_off.insert(space);
        }
    }

    async fn outcome(&self, space: &ContentId) -> Result<&'static str, FlushError> {
        let (store, bucket) = (&*self.shared.store, &self.shared.bucket);
        let tally = store.tally(space).await?.unwrap_or_default();
        let memory = self.shared.config.space_memory as u64 / PART_OF_MEMORY;
        let is_too_large = tally.versions.saturating_mul(VERSION_BYTES) > memory;
        let mut good = if is_too_large { TOO_LARGE } else { "good" };
        let progress = Progress::default();
        let scrub = || async {
            match is_too_large {
                true => prove_only_files(store, bucket, space, PACE, &progress)
                    .await
                    .map(Some),
                false => prove_space(store, bucket, space, PACE, &progress).await,
            }
        };
        let mut proof = scrub().await?;
        if proof.as_ref().is_some_and(Proof::needs_restore) {
            stale_space::restore(&self.shared, &self.orders, *space).await?;
            good = "mended";
            proof = scrub().await?;
        }
        let is_mended =
            |proof: &Proof| proof.differences.is_empty() && proof.left_over_files.is_empty();
        let Some(proof) = proof.filter(|proof| !is_mended(proof)) else {
            return Ok(good);
        };
        let mended = match self.shared.lease_for(space) {
            Some(lease) => mend_files(store, bucket, &lease, space, &proof).await?,
            None => 0,
        };
        if mended > 0 {
            tracing::warn!(
                files = mended,
                "files were missing or damaged in the bucket, or not known: devices are asked for what is lacking"
            );
        }
        let differences = proof.differences.len() as u64 - mended;
        if differences == 0 {
            return Ok(if mended > 0 { "mended" } else { good });
        }
        tracing::error!(
            differences,
            "a space is damaged in the database or in the bucket: `holdfast verify` says how"
        );
        Ok("differs")
    }
}
