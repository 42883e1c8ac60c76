//! [`Watch`], which keeps an account's spaces in sync while the app reads and writes them.
//!
//! A background task polls the [`Driver`], and the app's calls use it in between, under one lock. Nothing
//! waits while it holds that lock.

mod account;
mod delivery;
mod downloads;
mod driver;
mod events;
mod space;

use std::collections::BTreeSet;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use clock::UnixTime;
use futures::future::{Fuse, FusedFuture};
use futures::{FutureExt, Stream};
use minca_record::content_id::ContentId;
use minca_record::files::{FileRef, RECORD_CONTENT_SIZE};
use minca_record::json::Value;
use minca_record::version::Version;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::task::{AbortHandle, JoinHandle};

pub use events::WatchEvent;

use super::{Member, Result};
use crate::replica::{Record, Replica, WriteError, WriteFileError};
use crate::storage::files::{OpenError, SealedFile, chunks_for_range};
use driver::{Driver, Selection};

/// What a member must know about a watch while it syncs the account.
#[derive(Debug, Default)]
pub(super) struct WatchedSpaces {
    /// The spaces that the watch has open. A journal must not be opened twice.
    open: BTreeSet<ContentId>,
    departed: BTreeSet<ContentId>,
}

impl WatchedSpaces {
    /// If the watch has `space` open, asks it to close the space and to sync again, and returns `true`.
    pub(super) fn defer_departure(&mut self, space: ContentId) -> bool {
        let is_open = self.open.contains(&space);
        if is_open {
            self.departed.insert(space);
        }
        is_open
    }
}

impl Member {
    /// Keeps all of the account's spaces in sync, including those that are added later, until the [`Watch`] is
    /// dropped. This needs no network to succeed. [`Watch::pause`] lends the member back.
    ///
    /// # Errors
    /// [`MemberError::Folder`](super::MemberError::Folder) if the spaces cannot be listed.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn watch(self) -> Result<Watch> {
        Watch::start(self, Selection::All)
    }

    /// Like [`watch`](Member::watch), for these spaces only.
    ///
    /// # Errors
    /// [`MemberError::Folder`](super::MemberError::Folder) if one of the spaces is unknown.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn watch_only(self, spaces: &[ContentId]) -> Result<Watch> {
        for space in spaces {
            self.user_space(*space)?;
        }
        Watch::start(self, Selection::Only(spaces.iter().copied().collect()))
    }
}

/// Keeps spaces in sync in the background, and is a [`Stream`] of their changes and connection states.
///
/// Each space is connected to one host. After a failure the watch reconnects with backoff, to the space's next
/// host if there is one. A dead connection, as after a suspend, is noticed within a minute. The other hosts get
/// new changes about every 20 s. The watch also picks up other processes' writes to the data folder, and does a
/// member's upkeep, such as key changes. It uploads attached files, and downloads them
/// [on request](Watch::download_file).
///
/// Dropping the watch closes its connections and unlocks the folder. Unsent writes stay on disk for the next
/// sync; [`until_synced`](Watch::until_synced) waits for them.
///
/// ```no_run
/// use minca_client::{Member, MemberError, WatchEvent};
///
/// async fn print_notes(member: Member) -> Result<(), MemberError> {
///     let mut watch = member.watch()?;
///     for space in watch.spaces() {
///         watch.create(space, "app.note", "Hello".into())?;
///     }
///     while let Some(event) = watch.next().await {
///         match event {
///             WatchEvent::Changed { space, .. } => println!("{:?}", watch.records(space, "app.note")?),
///             WatchEvent::Disconnected { error, .. } => eprintln!("Offline: {error}"),
///             WatchEvent::Notice(notice) => eprintln!("{notice}"),
///             _ => {}
///         }
///     }
///     Ok(())
/// }
/// ```
#[must_use = "dropping a watch stops it"]
pub struct Watch {
    driver: Arc<Mutex<Driver>>,
    /// The background task has only a weak reference to the driver. It holds this lock whenever it has
    /// upgraded that reference, so that `drop` can wait for it to let go.
    is_running: Arc<Mutex<bool>>,
    task: Fuse<JoinHandle<()>>,
    abort: AbortHandle,
}

impl Watch {
    fn start(member: Member, selection: Selection) -> Result<Watch> {
        let driver = Arc::new(Mutex::new(Driver::new(member, selection)?));
        let is_running = Arc::new(Mutex::new(true));
        let task = tokio::spawn(run(Arc::downgrade(&driver), Arc::clone(&is_running)));
        Ok(Watch {
            driver,
            is_running,
            abort: task.abort_handle(),
            task: task.fuse(),
        })
    }

    /// Returns the next event. This is cancel-safe, so it can be a branch of `tokio::select!`.
    ///
    /// Returns `None` only if the background task has ended, after a panic or with its runtime.
    pub async fn next(&mut self) -> Option<WatchEvent> {
        poll_fn(|context| self.poll_event(context)).await
    }

    /// Returns the watched spaces.
    pub fn spaces(&self) -> Vec<ContentId> {
        self.driver.lock().spaces()
    }

    /// Returns a collection's records, ordered by key.
    ///
    /// # Errors
    /// [`MemberError::NotWatched`](super::MemberError::NotWatched).
    pub fn records(&self, space: ContentId, collection: &str) -> Result<Vec<Record>> {
        let mut driver = self.driver.lock();
        driver.with_replica(space, |replica| replica.records(Some(collection)))
    }

    /// Creates a record with a generated key.
    ///
    /// # Errors
    /// The errors of [`write`](Watch::write).
    pub fn create(&mut self, space: ContentId, collection: &str, body: Value) -> Result<Version> {
        self.write(space, |replica| {
            replica.create(collection, body, UnixTime::now())
        })
    }

    /// Replaces the body of a record.
    ///
    /// # Errors
    /// The errors of [`write`](Watch::write).
    pub fn edit(&mut self, space: ContentId, key: &str, body: Value) -> Result<Version> {
        self.write(space, |replica| replica.edit(key, body, UnixTime::now()))
    }

    /// Deletes a record.
    ///
    /// # Errors
    /// The errors of [`write`](Watch::write).
    pub fn delete(&mut self, space: ContentId, key: &str) -> Result<Version> {
        self.write(space, |replica| replica.delete(key, UnixTime::now()))
    }

    /// Creates a record with an attached file, as [`Replica::write_file`] does. This blocks the calling thread,
    /// and syncing waits, until `content` has been read and stored.
    ///
    /// # Errors
    /// [`MemberError::AddFile`](super::MemberError::AddFile), or the errors of [`write`](Watch::write).
    pub fn write_file(
        &mut self,
        space: ContentId,
        collection: &str,
        name: &str,
        content: &mut dyn io::Read,
    ) -> Result<(Version, SealedFile)> {
        let written = self.driver.lock().with_replica(space, |replica| {
            replica.write_file(collection, name, content, UnixTime::now())
        })?;
        written.map_err(|error| match error {
            WriteFileError::File(error) => super::MemberError::AddFile(error),
            WriteFileError::Write(error) => super::MemberError::Write(error),
        })
    }

    /// Calls `read` with a space's replica. Syncing waits meanwhile.
    ///
    /// # Errors
    /// [`MemberError::NotWatched`](super::MemberError::NotWatched).
    // `&mut self` keeps `read` from using the watch, which would deadlock.
    pub fn read<T>(&mut self, space: ContentId, read: impl FnOnce(&Replica) -> T) -> Result<T> {
        let mut driver = self.driver.lock();
        driver.with_replica(space, |replica| read(replica))
    }

    /// Calls `write` with a space's replica. Syncing waits meanwhile. The new versions are on disk on return,
    /// are sent at once, and cause a [`WatchEvent::Changed`].
    ///
    /// # Errors
    /// [`MemberError::NotWatched`](super::MemberError::NotWatched), or the error of `write` as
    /// [`MemberError::Write`](super::MemberError::Write). A host's refusal is a [`WatchEvent::Stalled`].
    pub fn write<T>(
        &mut self,
        space: ContentId,
        write: impl FnOnce(&mut Replica) -> Result<T, WriteError>,
    ) -> Result<T> {
        let written = self.driver.lock().with_replica(space, write)?;
        Ok(written?)
    }

    /// Starts to download and verify an attached file, unless this device has it. The future does not borrow the
    /// watch, and the space keeps syncing meanwhile. Dropping the future stops the download, and the next call
    /// resumes it. The [`files`](crate::files) module has an example.
    ///
    /// A record can arrive before its file has reached a host. The watch therefore keeps asking the space's hosts
    /// in turn, until it has made no progress for the member's [timeout](Member::with_timeout).
    ///
    /// # Errors
    /// [`MemberError::FileUnavailable`](super::MemberError::FileUnavailable) after that timeout,
    /// [`MemberError::Transfer`](super::MemberError::Transfer) if no record references the file or it cannot be
    /// stored, or [`MemberError::NotWatched`](super::MemberError::NotWatched), also if the watch is dropped.
    pub fn download_file(
        &self,
        space: ContentId,
        file: FileRef,
    ) -> impl Future<Output = Result<()>> + Send + use<> {
        let started = self.driver.lock().download(space, file);
        async move {
            let Some(result) = started? else {
                return Ok(());
            };
            let result = result.await;
            result.unwrap_or(Err(super::MemberError::NotWatched(space)))
        }
    }

    /// Decrypts a byte range of a [downloaded](Watch::download_file) file into `out`. This blocks the calling
    /// thread, but syncing waits only for one chunk at a time, and never for `out`.
    ///
    /// # Errors
    /// [`MemberError::ReadFile`](super::MemberError::ReadFile), possibly after part of the range was written, or
    /// [`MemberError::NotWatched`](super::MemberError::NotWatched).
    pub fn read_file(
        &self,
        space: ContentId,
        file: &SealedFile,
        content: &Range<u64>,
        out: &mut dyn io::Write,
    ) -> Result<()> {
        let chunk_length = RECORD_CONTENT_SIZE as u64;
        let mut buffer: Vec<u8> = Vec::new();
        for index in chunks_for_range(file.reference.size, content) {
            let start = u64::from(index) * chunk_length;
            let part = content.start.max(start)..content.end.min(start + chunk_length);
            buffer.clear();
            let read = |replica: &mut Replica| replica.read_file(file, &part, &mut buffer);
            self.driver.lock().with_replica(space, read)??;
            out.write_all(&buffer).map_err(OpenError::from)?;
        }
        Ok(())
    }

    /// Waits until a host has all of the space's writes and files. This consumes no events, and is cancel-safe.
    /// It waits for as long as the device is offline or the host refuses, so give it a timeout.
    ///
    /// # Errors
    /// [`MemberError::NotWatched`](super::MemberError::NotWatched).
    pub async fn until_synced(&mut self, space: ContentId) -> Result<()> {
        poll_fn(|context| self.driver.lock().poll_synced(context, space)).await
    }

    /// Disconnects and lends the member, for example to [`join`](Member::join) a space or to
    /// [`invite`](Member::invite). Watching resumes when the guard is dropped, and includes new spaces. Drop any
    /// [`Replica`] that the member has opened before that.
    pub async fn pause(&mut self) -> PausedWatch<'_> {
        let resume = Resume {
            driver: &self.driver,
        };
        let member = self.driver.lock().pause();
        let mut member = member.lock_owned().await;
        member.watched = WatchedSpaces::default();
        PausedWatch {
            member,
            _resume: resume,
        }
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchEvent>> {
        if let Poll::Ready(event) = self.driver.lock().poll_event(context) {
            return Poll::Ready(Some(event));
        }
        if self.task.is_terminated() || self.task.poll_unpin(context).is_ready() {
            return Poll::Ready(None);
        }
        Poll::Pending
    }
}

impl Stream for Watch {
    type Item = WatchEvent;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchEvent>> {
        self.get_mut().poll_event(context)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // The driver is then dropped with this watch, not later by the task, so the folder can be opened at once.
        *self.is_running.lock() = false;
        self.abort.abort();
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// The background task.
async fn run(driver: Weak<Mutex<Driver>>, is_running: Arc<Mutex<bool>>) {
    poll_fn(move |context| {
        let is_running = is_running.lock();
        if !*is_running {
            return Poll::Ready(());
        }
        if let Some(driver) = driver.upgrade() {
            driver.lock().poll(context);
        }
        Poll::Pending
    })
    .await;
}

/// The [`Member`] of a [paused](Watch::pause) watch. Dropping this resumes the watch.
pub struct PausedWatch<'a> {
    // Fields are dropped in order, and resuming needs the member.
    member: OwnedMutexGuard<Member>,
    _resume: Resume<'a>,
}

impl Deref for PausedWatch<'_> {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl DerefMut for PausedWatch<'_> {
    fn deref_mut(&mut self) -> &mut Member {
        &mut self.member
    }
}

impl fmt::Debug for PausedWatch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PausedWatch").finish_non_exhaustive()
    }
}

struct Resume<'a> {
    driver: &'a Mutex<Driver>,
}

impl Drop for Resume<'_> {
    fn drop(&mut self) {
        self.driver.lock().resume();
    }
}
