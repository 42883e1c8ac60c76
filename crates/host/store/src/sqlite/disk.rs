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

use super::holders::{READ_LOCKS, find_holder};
use super::query::Query;
use super::{BUSY_TIMEOUT, SqliteBackend};
use crate::error::{ONLY_RESERVE_LEFT, StoreError, StoreResult};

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

/// A short read keeps less than this in the WAL of a full disk, where every write tries to empty it.
const LONG_READ_WAL_BYTES: u64 = 1 << 20;

/// The state that determines when deleted contents must next be erased and their pages returned to
/// the disk.
#[derive(Debug)]
pub(super) struct DiskState {
    wal: std::path::PathBuf,
    /// Whether a transaction may have deleted something since free pages were last vacuumed and the
    /// WAL was emptied.
    has_changes: AtomicBool,
    reclaimed_at: Mutex<Instant>,
    /// Whether a reader kept the last WAL checkpoint from emptying the WAL.
    is_wal_held: AtomicBool,
}

impl DiskState {
    /// Creates a state in which the vacuum and the WAL checkpoint are already due. The previous
    /// process may have crashed before it erased the contents that it had deleted.
    pub(super) fn new(folder: &std::path::Path) -> DiskState {
        DiskState {
            wal: folder.join(format!("{}-wal", super::DATABASE_FILE)),
            has_changes: AtomicBool::new(true),
            reclaimed_at: Mutex::new(Instant::now()),
            is_wal_held: AtomicBool::new(false),
        }
    }

    fn wal_bytes(&self) -> u64 {
        self.wal.metadata().map_or(0, |wal| wal.len())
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
        self.free_bytes().saturating_sub(self.disk.wal_bytes())
    }

    /// The volume's free space, less the reserve.
    fn free_bytes(&self) -> u64 {
        let lock = self.lock.as_ref().map(durable_fs::FileLock::file);
        lock.map_or(u64::MAX, durable_fs::room_for_data)
    }

    /// Returns the error for a write of `bytes` that has no room.
    pub(super) fn explain_lack_of_room(&self, bytes: u64) -> StoreError {
        let wal = self.disk.wal_bytes();
        let is_wal_at_fault = self.disk.is_wal_held.load(Ordering::Relaxed)
            && wal >= LONG_READ_WAL_BYTES
            && self.free_bytes().saturating_add(wal) > room_needed(bytes);
        if !is_wal_at_fault {
            return StoreError::Unavailable(format!(
                "the data folder's disk is full, and {ONLY_RESERVE_LEFT}; free space, delete a \
                 space, or grow the volume"
            ));
        }

        let reader = find_holder(&self.files.database, &READ_LOCKS);
        let reader = reader.as_deref().unwrap_or("another program");
        StoreError::Unavailable(format!(
            "{reader} keeps a read of the SQLite file open, so the WAL has grown until \
             {ONLY_RESERVE_LEFT}; end that read"
        ))
    }

    /// Copies the WAL into a database file that was moved without it. The WAL is not emptied,
    /// because a file that was moved to another volume is a copy, which still needs it.
    pub(super) async fn complete_moved_file(&self) {
        if let Some(writer) = self.writer.try_acquire() {
            let checkpoint = Query::new("PRAGMA wal_checkpoint(PASSIVE)", &[]);
            // Ignore an error: the caller reports the move, and the next operation tries again.
            let _ = writer.run_once(checkpoint).await;
        }
    }

    /// Whether `bytes` of new data fit without the reserve, if necessary after reclaiming space.
    pub(super) async fn has_room_after_reclaim(&self, bytes: u64) -> bool {
        let needed = room_needed(bytes);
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
        self.files.check()?;
        let pages =
            (self.room() / PAGE_BYTES / 8).clamp(*VACUUM_PAGES.start(), *VACUUM_PAGES.end());
        let free_pages = writer
            .call(move |connection| vacuum(connection, pages))
            .await?;
        // Check that the WAL is now empty. A WAL checkpoint cannot empty it while a reader still
        // uses an older database snapshot.
        let is_checkpointed = self.disk.wal_bytes() == 0;
        self.disk
            .is_wal_held
            .store(!is_checkpointed, Ordering::Relaxed);
        let has_more = free_pages.is_some_and(|pages| pages > 0);
        if is_checkpointed && !has_more {
            self.disk.has_changes.store(false, Ordering::Relaxed);
            *self.disk.reclaimed_at.lock() = Instant::now();
        }
        Ok(is_checkpointed && has_more)
    }
}

/// Rows and their indexes take more space than their contents, and they are written both to the
/// WAL and to the database file.
fn room_needed(bytes: u64) -> u64 {
    bytes.saturating_mul(4)
}

/// Frees up to `pages` pages and checkpoints the WAL. Returns the number of free pages that remain,
/// or `None` if the file cannot shrink.
fn vacuum(connection: &Connection, pages: u64) -> StoreResult<Option<i64>> {
    let checkpoint = || {
        let is_blocked = |row: &rusqlite::Row<'_>| row.get::<_, bool>(0);
        connection.query_one("PRAGMA wal_checkpoint(TRUNCATE)", (), is_blocked)
    };
    connection.busy_timeout(CHECKPOINT_WAIT)?;
    // The first checkpoint makes room for the vacuum, if the disk is nearly full. While a reader
    // blocks it, the vacuum would only enlarge the WAL.
    let result = checkpoint().and_then(|is_blocked| {
        if !is_blocked {
            connection.pragma(None, "incremental_vacuum", pages, |_| Ok(()))?;
            checkpoint()?;
        }
        Ok(())
    });
    connection.busy_timeout(BUSY_TIMEOUT)?;
    result?;

    let sql = "SELECT freelist_count FROM pragma_freelist_count, pragma_auto_vacuum WHERE auto_vacuum > 0";
    Ok(connection.query_one(sql, (), |row| row.get(0)).optional()?)
}
