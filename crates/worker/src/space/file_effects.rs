//! Executes an engine's file effects: memory reservations, uploads and downloads.

use std::collections::HashMap;
use std::sync::Arc;

use engine::rows::StoredVersion;
use engine::{FileEffect, FileEvent, JobId, Lane};
use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};
use tokio::sync::Mutex;

use crate::database::to_store_failure;
use crate::files::{FileReader, FirstPartSlot, Reservation, Uploader, Uploads};
use crate::scheduling::Submitter;
use crate::shared::Shared;

/// A space's file transfers in progress.
#[derive(Default)]
pub(super) struct FileEffects {
    /// Held until each part is uploaded.
    reservations: Arc<std::sync::Mutex<HashMap<JobId, Reservation>>>,
    first_part: FirstPartSlot,
    uploads: Uploads,
    readers: HashMap<JobId, Arc<Mutex<FileReader>>>,
}

impl FileEffects {
    /// Returns the future of the resulting event, if the effect has one.
    pub(super) fn execute(
        &mut self,
        shared: &Arc<Shared>,
        (space, lease): (ContentId, Lease),
        effect: FileEffect,
    ) -> Option<BoxFuture<'static, FileEvent>> {
        let shared = Arc::clone(shared);
        let event: BoxFuture<'static, FileEvent> = match effect {
            FileEffect::ListPending { job, after, max } => Box::pin(async move {
                let files = shared
                    .store
                    .files_to_fetch(&space, after.as_ref(), max)
                    .await;
                let quota = match (&files, &shared.hosting) {
                    // Even an empty later page needs the quota, for the files already queued.
                    (Ok(files), Some(hosting)) if after.is_some() || !files.files.is_empty() => {
                        hosting.remaining_quota(&space).await
                    }
                    _ => Ok(None),
                };
                let (files, quota) = match quota {
                    Ok(quota) => (files, quota),
                    Err(error) => (Err(error), None),
                };
                let files = files.map_err(|error| to_store_failure(&error));
                FileEvent::PendingListed {
                    job,
                    files,
                    remaining_quota: quota,
                }
            }),
            FileEffect::ReadWithheld {
                job,
                after,
                max,
                max_bytes,
            } => Box::pin(async move {
                let versions = read_withheld(&shared, &space, after, max, max_bytes).await;
                let versions = versions.map_err(|error| to_store_failure(&error));
                FileEvent::WithheldRead { job, versions }
            }),
            FileEffect::ReadChunkList { job, file } => Box::pin(async move {
                let upload = shared.store.file_upload(&space, &file).await;
                let list = match upload {
                    Ok(Some(upload)) => {
                        let location = bucket::FileLocation {
                            space,
                            writer: upload.writer,
                            file: file.id,
                        };
                        shared
                            .bucket
                            .chunk_list(&location, file.size)
                            .await
                            .ok()
                            .flatten()
                    }
                    _ => None,
                };
                FileEvent::ChunkListRead { job, list }
            }),
            FileEffect::ReserveBudget { job, bytes } => {
                let (reservations, first) =
                    (Arc::clone(&self.reservations), self.first_part.clone());
                Box::pin(async move {
                    if let Some(reservation) = shared.upload_budget.reserve(bytes, first).await
                        && let Ok(mut reservations) = reservations.lock()
                    {
                        reservations.insert(job, reservation);
                    }
                    FileEvent::BudgetReserved { job }
                })
            }
            FileEffect::WatchBudget => Box::pin(async move {
                shared.upload_budget.contended().await;
                FileEvent::BudgetContended
            }),
            FileEffect::ReleaseBudget { job } => {
                drop(self.take_reservation(job));
                return None;
            }
            FileEffect::UploadPart {
                job,
                file,
                list,
                part,
                pieces,
            } => {
                let reservation = self.take_reservation(job);
                let upload = self.uploads.slot(file);
                let uploader = Uploader {
                    shared,
                    lease,
                    space,
                    file,
                    list,
                    upload,
                };
                Box::pin(async move {
                    let outcome = uploader.upload_part(part, pieces).await;
                    drop(reservation);
                    FileEvent::PartUploaded { job, outcome }
                })
            }
            FileEffect::CompleteUpload { file, list } => {
                let upload = self.uploads.slot(file);
                let uploader = Uploader {
                    shared,
                    lease,
                    space,
                    file,
                    list,
                    upload,
                };
                Box::pin(async move {
                    let outcome = uploader.complete().await;
                    FileEvent::UploadCompleted { file, outcome }
                })
            }
            FileEffect::Open {
                principal,
                peer,
                job,
                want,
            } => {
                let from = Submitter {
                    lane: Lane::Bulk,
                    space,
                    principal,
                    peer,
                };
                let reader = Arc::new(Mutex::new(FileReader::new(shared, from, want)));
                self.readers.insert(job, Arc::clone(&reader));
                Box::pin(async move {
                    let read = reader.lock().await.next().await;
                    FileEvent::Read { peer, job, read }
                })
            }
            FileEffect::Read { peer, job } => {
                let reader = Arc::clone(self.readers.get(&job)?);
                Box::pin(async move {
                    let read = reader.lock().await.next().await;
                    FileEvent::Read { peer, job, read }
                })
            }
            FileEffect::Close { job } => {
                self.readers.remove(&job);
                return None;
            }
        };
        Some(event)
    }

    fn take_reservation(&mut self, job: JobId) -> Option<Reservation> {
        self.reservations.lock().ok()?.remove(&job)
    }
}

/// The next versions whose files are withheld.
async fn read_withheld(
    shared: &Shared,
    space: &ContentId,
    after: Option<ContentId>,
    max: usize,
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreError> {
    let ids = shared
        .store
        .withheld_versions(space, after.as_ref(), max)
        .await?;
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let from = Submitter::host(*space);
    let _permit = shared.bulk_reads.acquire(from, ids.len()).await;
    shared.store.versions(space, &ids, max_bytes).await
}
