//! Executes an engine's effects: verification, store reads, commits and link messages.

use std::sync::Arc;

use engine::rows::StoredVersion;
use engine::{Effect, Event, Lane, PeerId, StoreFailure, Vetter};
use futures::future::FutureExt;
use link::ToFront;
use minca_record::content_id::ContentId;
use minca_sync::close::Close;

use super::{Next, SpaceTask, connection_of, send};
use crate::database::failure_of;
use crate::hosting::{apply_passes_with_retry, may_change_passes};
use crate::metrics::WorkerMetrics;
use crate::scheduling::Submitter;
use crate::shards::until_valid;
use crate::shared::Shared;
use crate::verify::{Check, Outcomes, verify};

impl SpaceTask {
    /// Withholds the result while the lease is not valid. It may then contain a new owner's commits,
    /// and this engine would not know which members that owner has removed.
    fn start_read(&mut self, read: impl Future<Output = Event> + Send + 'static) {
        let (leases, lease) = (self.shared.leases.clone(), self.lease);
        self.in_flight
            .push(Box::pin(read.then(move |event| async move {
                until_valid(&leases, lease).await;
                event
            })));
    }

    pub(super) async fn execute(&mut self, effect: Effect) -> Next {
        let shared = Arc::clone(&self.shared);
        let space = self.space;
        let lease = self.lease;
        match effect {
            Effect::Verify {
                job,
                party,
                peer,
                lane,
                in_carry_space,
                versions,
                micros,
            } => {
                let count = versions.len();
                let from = Submitter {
                    lane,
                    space,
                    party,
                    peer,
                };
                let check: Check = match in_carry_space {
                    true => Vetter::vet_in_carry_space,
                    false => Vetter::vet,
                };
                let span = self.trace.verify(job, count);
                let timer = shared.metrics.verification_duration.start_timer();
                self.in_flight.push(Box::pin(async move {
                    let outcomes = verify(&shared.pool, check, from, versions, micros).await;
                    drop((timer, span));
                    count_verifications(&shared.metrics, count, outcomes.as_ref());
                    let outcomes = outcomes.unwrap_or_else(|| {
                        tracing::error!(count, "a verification task failed; dropping its versions");
                        Outcomes::default()
                    });
                    let Outcomes { of_versions, notes } = outcomes;
                    Event::Verified {
                        job,
                        outcomes: of_versions,
                        notes,
                    }
                }));
            }
            Effect::CheckWho {
                peer,
                session,
                payload,
            } => self.in_flight.push(Box::pin(async move {
                let shown = shared.notes.verified_account(session, payload).await;
                Event::WhoChecked { peer, shown }
            })),
            Effect::Read { job, wanted } => self.in_flight.push(Box::pin(async move {
                let found = shared
                    .store
                    .read(&space, &wanted)
                    .await
                    .map_err(|error| failure_of(&error));
                Event::Found { job, found }
            })),
            Effect::ReadRuns {
                job,
                collections,
                depth,
            } => self.start_read(async move {
                let runs = shared.store.runs(&space, &collections, depth).await;
                Event::Runs {
                    job,
                    runs: runs.map_err(|error| failure_of(&error)),
                }
            }),
            Effect::ReadItems {
                job,
                collection,
                depth,
                spans,
            } => self.start_read(async move {
                let items = shared.store.items(&space, &collection, depth, &spans).await;
                Event::Items {
                    job,
                    items: items.map_err(|error| failure_of(&error)),
                }
            }),
            Effect::ReadVersions {
                job,
                party,
                peer,
                ids,
                max_bytes,
            } => self.start_read(async move {
                let from = Submitter {
                    lane: Lane::Bulk,
                    space,
                    party,
                    peer,
                };
                let versions = read_versions(shared, from, ids, max_bytes).await;
                Event::Versions { job, versions }
            }),
            Effect::ReadBytes { job } => self.in_flight.push(Box::pin(async move {
                let bytes = shared.store.bytes_taken(&space).await;
                Event::Bytes {
                    job,
                    bytes: bytes.map_err(|error| failure_of(&error)),
                }
            })),
            Effect::Commit { job, batch } => {
                let has_passes = self.terms.is_carry_space && may_change_passes(&batch);
                self.is_committing_passes = has_passes;
                let span = self.trace.commit(batch.keep.len());
                self.in_flight.push(Box::pin(async move {
                    let outcome = shared.committer.commit(lease, space, batch, span).await;
                    // Before the engine acknowledges anything. A commit that reported failure may have succeeded.
                    if has_passes {
                        apply_passes_with_retry(&shared, lease, space).await;
                    }
                    Event::Committed { job, outcome }
                }));
            }
            Effect::File(effect) => {
                let event = self.file_effects.execute(&shared, (space, lease), effect);
                if let Some(event) = event {
                    self.start_read(event.map(Event::File));
                }
            }
            Effect::Send { peer, message } => {
                send(
                    &self.to_front,
                    ToFront::Send {
                        connection: connection_of(peer),
                        bytes: message,
                    },
                )
                .await;
            }
            Effect::SendPriority { peer, message } => {
                let (connection, bytes) = (connection_of(peer), message);
                send(&self.to_front, ToFront::SendPriority { connection, bytes }).await;
            }
            Effect::Handled {
                peer: PeerId::BUCKET,
                ..
            } => {
                let engine = &self.engine;
                self.bucket_reader
                    .batch_ingested(|id| engine.was_refused(id));
            }
            Effect::Handled { peer, bytes } => {
                let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                send(
                    &self.to_front,
                    ToFront::Credit {
                        connection: connection_of(peer),
                        bytes,
                    },
                )
                .await;
            }
            Effect::Worked { address, micros } => {
                let now = shared.now();
                if let Some(until) = shared.address_limiter.charge(address, micros, now) {
                    let throttle = async move { Event::HoldUp { address, until } };
                    self.in_flight.push(Box::pin(throttle));
                }
            }
            Effect::HeldUp { peer, is_held_up } => {
                let throttled = ToFront::Throttled {
                    connection: connection_of(peer),
                    is_throttled: is_held_up,
                };
                send(&self.to_front, throttled).await;
            }
            Effect::Close { peer, code } => {
                send(
                    &self.to_front,
                    ToFront::Close {
                        connection: connection_of(peer),
                        code,
                    },
                )
                .await
            }
            // Peers admitted with the old key stay connected, because they learn the new key here.
            Effect::ReadKey(read_key) => {
                self.read_key = Some(read_key);
                let open = &self.shared.open_spaces;
                open.set_state(self.space, self.hosting_state());
            }
            Effect::Count(count) => self.metrics().count(count),
            // The store can report a lost lease or an unhosted space before this worker notices.
            // Peers redial, and either reach the new owner or are refused.
            Effect::Abandon => {
                self.disconnect_all(Close::TryAgainLater.code()).await;
                return Next::End;
            }
        }
        Next::Continue
    }
}

/// `outcomes` is `None` if verification panicked.
fn count_verifications(metrics: &WorkerMetrics, versions: usize, outcomes: Option<&Outcomes>) {
    let count = |result: &str, versions: usize| {
        metrics
            .verifications
            .with_label_values(&[result])
            .inc_by(versions as u64);
    };
    let Some(outcomes) = outcomes else {
        return count("error", versions);
    };
    let valid = outcomes.of_versions.iter().flatten().count();
    count("valid", valid);
    count("invalid", versions - valid);
}

/// Reads versions for a peer under a permit. Spawned, so that a busy space cannot hold the permit idle.
async fn read_versions(
    shared: Arc<Shared>,
    from: Submitter,
    ids: Vec<ContentId>,
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreFailure> {
    let reading = async move {
        let _permit = shared.bulk_reads.acquire(from, ids.len()).await;
        let versions = shared.store.versions(&from.space, &ids, max_bytes).await;
        versions.map_err(|error| failure_of(&error))
    };
    let read = tokio::spawn(reading).await;
    read.unwrap_or(Err(StoreFailure::Unavailable))
}
