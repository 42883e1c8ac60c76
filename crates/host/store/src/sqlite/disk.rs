//! Returns freed pages to the disk, erases deleted contents, and keeps a reserve of free space.
//!
//! The regular write connection overwrites the data that it deletes. Bulk deletions do not
//! overwrite the pages that they free, so that they need little room in the WAL. The vacuum later
//! overwrites or truncates those pages. Earlier copies of a page stay in the database file and the
//! WAL until the next WAL checkpoint.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension};

use super::{BUSY_TIMEOUT, SqliteBackend};
use crate::error::StoreResult;

const PAGE_BYTES: u64 = 4_096;

/// The fewest and the most pages that one step of the vacuum frees. A step writes several pages to
/// the WAL for each page that it frees, so steps shrink as the disk fills.
const VACUUM_PAGES: std::ops::RangeInclusive<u64> = 16..=2_048;

/// How long a WAL checkpoint waits for readers. Writers are blocked during that wait, so the
/// checkpoint gives up early and is tried again later.
const CHECKPOINT_WAIT: Duration = Duration::from_millis(100);

/// How often the WAL of an idle host is checkpointed. The interval can be long, because an idle
/// host writes only leases and heartbeats, and so has no deleted contents to erase.
const IDLE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The state that determines when deleted contents must next be erased and their pages returned to
/// the disk.
#[derive(Debug)]
pub(super) struct DiskState {
    wal: std::path::PathBuf,
    /// Whether a transaction may have deleted something since free pages were last vacuumed and the
    /// WAL was emptied.
    has_changes: AtomicBool,
    reclaimed_at: Mutex<Instant>,
}

impl DiskState {
    /// Creates a state in which the vacuum and the WAL checkpoint are already due. The previous
    /// process may have crashed before it erased the contents that it had deleted.
    pub(super) fn new(folder: &std::path::Path) -> DiskState {
        DiskState {
            wal: folder.join(format!("{}-wal", super::DATABASE_FILE)),
            has_changes: AtomicBool::new(true),
            reclaimed_at: Mutex::new(Instant::now()),
        }
    }

    /// Sets the flag that makes a vacuum due, because a transaction may delete something. Call this
    /// method while holding the writer connection, which the vacuum needs too. Otherwise a
    /// concurrent vacuum could clear the flag before the transaction has deleted anything.
    pub(super) fn record_change(&self) {
        self.has_changes.store(true, Ordering::Relaxed);
    }
}

impl SqliteBackend {
    /// Returns the bytes of disk space that new data may take. The WAL's size is subtracted,
    /// because a checkpoint may add the whole WAL to the database file.
    fn room(&self) -> u64 {
        let room = self
            .lock
            .as_ref()
            .map(durable_fs::FileLock::file)
            .map_or(u64::MAX, durable_fs::room_for_data);
        room.saturating_sub(self.disk.wal.metadata().map_or(0, |wal| wal.len()))
    }

    /// See [`Backend::has_room`](crate::sql::backend::Backend::has_room).
    pub(super) async fn has_room_after_reclaim(&self, bytes: u64) -> bool {
        // Require four times `bytes`. Rows and their indexes take more space than their contents,
        // and they are written both to the WAL and to the database file.
        let needed = bytes.saturating_mul(4);
        if self.room() > needed {
            return true;
        }
        // Ignore an error: if the database is failing, the caller's own write reports that.
        let _ = self.reclaim_step().await;
        self.room() > needed
    }

    /// Empties the WAL if it has grown into the space that must stay free on the disk. Call this
    /// method before any write. SQLite's automatic checkpoint comes too late for a small volume,
    /// and needs free space itself.
    pub(super) async fn protect_reserve(&self) {
        self.has_room_after_reclaim(0).await;
    }

    /// See [`Store::reclaim_disk`](crate::Store::reclaim_disk).
    pub(super) async fn reclaim_if_due(&self) -> StoreResult<()> {
        let is_due = self.disk.has_changes.load(Ordering::Relaxed)
            || self.disk.reclaimed_at.lock().elapsed() >= IDLE_INTERVAL
            || self.room() == 0;
        while is_due && self.lock.is_some() && self.reclaim_step().await? {}
        Ok(())
    }

    /// Returns some of the database file's free pages to the file system, and tries to empty the
    /// WAL. Returns true if the WAL is now empty and free pages remain, so that another call can
    /// return more.
    async fn reclaim_step(&self) -> StoreResult<bool> {
        let writer = self.writer.acquire().await?;
        let pages =
            (self.room() / PAGE_BYTES / 8).clamp(*VACUUM_PAGES.start(), *VACUUM_PAGES.end());
        let free_pages = writer
            .call(move |connection| vacuum(connection, pages))
            .await?;
        // Check that the WAL is now empty. A WAL checkpoint cannot empty it while a reader still
        // uses an older database snapshot.
        let is_checkpointed = !self.disk.wal.metadata().is_ok_and(|wal| wal.len() > 0);
        let has_more = free_pages.is_some_and(|pages| pages > 0);
        if is_checkpointed && !has_more {
            self.disk.has_changes.store(false, Ordering::Relaxed);
            *self.disk.reclaimed_at.lock() = Instant::now();
        }
        Ok(is_checkpointed && has_more)
    }
}

/// Frees up to `pages` pages and checkpoints the WAL. Returns the number of free pages that remain,
/// or `None` if the file cannot shrink.
fn vacuum(connection: &Connection, pages: u64) -> StoreResult<Option<i64>> {
    // The first checkpoint makes room for the vacuum, if the disk is nearly full.
    let checkpoint = || connection.pragma(None, "wal_checkpoint", "TRUNCATE", |_| Ok(()));
    let free = |()| connection.pragma(None, "incremental_vacuum", pages, |_| Ok(()));
    connection.busy_timeout(CHECKPOINT_WAIT)?;
    let result = checkpoint().and_then(free).and_then(|()| checkpoint());
    connection.busy_timeout(BUSY_TIMEOUT)?;
    result?;

    let sql = "SELECT freelist_count FROM pragma_freelist_count, pragma_auto_vacuum WHERE auto_vacuum > 0";
    Ok(connection.query_one(sql, (), |row| row.get(0)).optional()?)
}
