//! What a space's engine asks for of files: room in memory, the store, the bucket.

use std::collections::HashMap;
use std::sync::Arc;

use engine::rows::StoredVersion;
use engine::{FileEffect, FileEvent, JobId, Lane};
use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use store::{Lease, StoreError};
use tokio::sync::Mutex;

use crate::committer::failure_of;
use crate::fair_queue::Submitter;
use crate::files::{FileReader, FirstPart, Keeping, Room, Uploads};
use crate::shared::Shared;

/// What a space has under way with files.
#[derive(Default)]
pub(super) struct Filing {
    /// Room that was found for parts, until they are kept.
    rooms: Arc<std::sync::Mutex<HashMap<JobId, Room>>>,
    first_part: FirstPart,
    uploads: Uploads,
    readers: HashMap<JobId, Arc<Mutex<FileReader>>>,
}

impl Filing {
    /// Carries out what the engine asks for; gives what comes of it, if anything does.
    pub(super) fn carry_out(
        &mut self,
        shared: &Arc<Shared>,
        (space, lease): (ContentId, Lease),
        effect: FileEffect,
    ) -> Option<BoxFuture<'static, FileEvent>> {
        let shared = Arc::clone(shared);
        let event: BoxFuture<'static, FileEvent> = match effect {
            FileEffect::Wanted { job, after, most } => Box::pin(async move {
                let files = shared
                    .store
                    .files_to_fetch(&space, after.as_ref(), most)
                    .await;
                let room = match (&files, &shared.carrying) {
                    // Of the pages after the first each has some in line.
                    (Ok(files), Some(carrying)) if after.is_some() || !files.files.is_empty() => {
                        carrying.room_left(&space).await
                    }
                    _ => Ok(None),
                };
                let (files, room) = match room {
                    Ok(room) => (files, room),
                    Err(error) => (Err(error), None),
                };
                let files = files.map_err(|error| failure_of(&error));
                FileEvent::Wanted { job, files, room }
            }),
            FileEffect::Withheld {
                job,
                after,
                most,
                max_bytes,
            } => Box::pin(async move {
                let versions = withheld(&shared, &space, after, most, max_bytes).await;
                let versions = versions.map_err(|error| failure_of(&error));
                FileEvent::Withheld { job, versions }
            }),
            FileEffect::ReadList { job, file } => Box::pin(async move {
                let upload = shared.store.file_upload(&space, &file).await;
                let list = match upload {
                    Ok(Some(upload)) => {
                        let place = bucket::FilePlace {
                            space,
                            writer: upload.writer,
                            file: file.id,
                        };
                        shared
                            .bucket
                            .chunk_list(&place, file.size)
                            .await
                            .ok()
                            .flatten()
                    }
                    _ => None,
                };
                FileEvent::List { job, list }
            }),
            FileEffect::FindRoom { job, bytes } => {
                let (rooms, first) = (Arc::clone(&self.rooms), self.first_part.clone());
                Box::pin(async move {
                    if let Some(room) = shared.file_room.find(bytes, first).await
                        && let Ok(mut rooms) = rooms.lock()
                    {
                        rooms.insert(job, room);
                    }
                    FileEvent::Room { job }
                })
            }
            FileEffect::WatchRoom => Box::pin(async move {
                shared.file_room.wanted().await;
                FileEvent::RoomWanted
            }),
            FileEffect::LeaveRoom { job } => {
                drop(self.take_room(job));
                return None;
            }
            FileEffect::KeepPart {
                job,
                file,
                list,
                part,
                pieces,
            } => {
                let room = self.take_room(job);
                let upload = self.uploads.of(file);
                let keeping = Keeping {
                    shared,
                    lease,
                    space,
                    file,
                    list,
                    upload,
                };
                Box::pin(async move {
                    let outcome = keeping.part(part, pieces).await;
                    drop(room);
                    FileEvent::PartKept { job, outcome }
                })
            }
            FileEffect::Complete { file, list } => {
                let upload = self.uploads.of(file);
                let keeping = Keeping {
                    shared,
                    lease,
                    space,
                    file,
                    list,
                    upload,
                };
                Box::pin(async move {
                    let outcome = keeping.complete().await;
                    FileEvent::Completed { file, outcome }
                })
            }
            FileEffect::Open {
                party,
                peer,
                job,
                want,
            } => {
                let from = Submitter {
                    lane: Lane::Bulk,
                    space,
                    party,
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

    fn take_room(&mut self, job: JobId) -> Option<Room> {
        self.rooms.lock().ok()?.remove(&job)
    }
}

/// The next versions whose files are withheld.
async fn withheld(
    shared: &Shared,
    space: &ContentId,
    after: Option<ContentId>,
    most: usize,
    max_bytes: usize,
) -> Result<Vec<StoredVersion>, StoreError> {
    let ids = shared.store.withheld(space, after.as_ref(), most).await?;
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let from = Submitter::host(*space);
    let _permit = shared.bulk_reads.acquire(from, ids.len()).await;
    shared.store.versions(space, &ids, max_bytes).await
}
