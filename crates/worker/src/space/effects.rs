//! Executes an engine's effects: verification, store reads, commits and link messages.

use std::sync::Arc;

use engine::rows::StoredVersion;
use engine::{Effect, Event, Lane, PeerId, StoreFailure, Validator};
use futures::future::FutureExt;
use link::ToFront;
use minca_record::content_id::ContentId;
use minca_sync::close::Close;

use super::{Next, SpaceTask, send, to_connection_id};
use crate::database::to_store_failure;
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
                principal,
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
                    principal,
                    peer,
                };
                let check: Check = match in_carry_space {
                    true => Validator::validate_in_carry_space,
                    false => Validator::validate,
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
                    let Outcomes { results, notes } = outcomes;
                    Event::Verified {
                        job,
                        outcomes: results,
                        notes_checked: notes,
                    }
                }));
            }
            Effect::CheckWho {
                peer,
                session,
                payload,
            } => self.in_flight.push(Box::pin(async move {
                let account = shared.notes.verified_account(session, payload).await;
                Event::WhoChecked { peer, account }
            })),
            Effect::ReadRows { job, query } => self.in_flight.push(Box::pin(async move {
                let rows = shared
                    .store
                    .read(&space, &query)
                    .await
                    .map_err(|error| to_store_failure(&error));
                Event::RowsRead { job, rows }
            })),
            Effect::ReadRuns {
                job,
                collections,
                depth,
            } => self.start_read(async move {
                let runs = shared.store.runs(&space, &collections, depth).await;
                Event::RunsRead {
                    job,
                    runs: runs.map_err(|error| to_store_failure(&error)),
                }
            }),
            Effect::ReadItems {
                job,
                collection,
                depth,
                spans,
            } => self.start_read(async move {
                let items = shared.store.items(&space, &collection, depth, &spans).await;
                Event::ItemsRead {
                    job,
                    items: items.map_err(|error| to_store_failure(&error)),
                }
            }),
            Effect::ReadVersions {
                job,
                principal,
                peer,
                ids,
                max_bytes,
            } => self.start_read(async move {
                let from = Submitter {
                    lane: Lane::Bulk,
                    space,
                    principal,
                    peer,
                };
                let versions = read_versions(shared, from, ids, max_bytes).await;
                Event::VersionsRead { job, versions }
            }),
            Effect::ReadUsage { job } => self.in_flight.push(Box::pin(async move {
                let bytes = shared.store.bytes_used(&space).await;
                Event::UsageRead {
                    job,
                    bytes: bytes.map_err(|error| to_store_failure(&error)),
                }
            })),
            Effect::Commit { job, batch } => {
                let has_passes = self.policy.is_carry_space && may_change_passes(&batch);
                self.is_committing_passes = has_passes;
                let span = self.trace.commit(batch.inserts.len());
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
                        connection: to_connection_id(peer),
                        bytes: message,
                    },
                )
                .await;
            }
            Effect::SendPriority { peer, message } => {
                let (connection, bytes) = (to_connection_id(peer), message);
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
                        connection: to_connection_id(peer),
                        bytes,
                    },
                )
                .await;
            }
            Effect::CpuUsed { address, micros } => {
                let now = shared.now();
                if let Some(until) = shared.address_limiter.charge(address, micros, now) {
                    let throttle = async move { Event::ThrottleAddress { address, until } };
                    self.in_flight.push(Box::pin(throttle));
                }
            }
            Effect::Throttled { peer, is_throttled } => {
                let throttled = ToFront::Throttled {
                    connection: to_connection_id(peer),
                    is_throttled,
                };
                send(&self.to_front, throttled).await;
            }
            Effect::Close { peer, code } => {
                send(
                    &self.to_front,
                    ToFront::Close {
                        connection: to_connection_id(peer),
                        code,
                    },
                )
                .await
            }
            // Peers admitted with the old key stay connected, because they learn the new key here.
            Effect::ReadKeyChanged(read_key) => {
                self.read_key = Some(read_key);
                let open = &self.shared.open_spaces;
                open.set_state(self.space, self.hosting_state());
            }
            Effect::Metric(metric) => self.metrics().count(metric),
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
    let valid = outcomes.results.iter().flatten().count();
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
    let read = async move {
        let _permit = shared.bulk_reads.acquire(from, ids.len()).await;
        let versions = shared.store.versions(&from.space, &ids, max_bytes).await;
        versions.map_err(|error| to_store_failure(&error))
    };
    let result = tokio::spawn(read).await;
    result.unwrap_or(Err(StoreFailure::Unavailable))
}
