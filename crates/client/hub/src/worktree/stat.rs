//! Cached file metadata, which lets a scan skip hashing unchanged files.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hub_core::BlobId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use terminal::progress::Progress;

use crate::file_time::FileTime;

const SECOND: i64 = 1_000_000_000;
/// The mode of every symlink. Unlike the others, it includes the file type.
const LINK_MODE: u32 = 0o120_777;

/// The numbers that a file keeps when it is renamed. They identify the file only if there is a
/// birth time: a mount can renumber inodes, and a new file can reuse the inode of a deleted one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Identity {
    inode: u64,
    /// Zero if the file system does not report it.
    birth: i64,
}

impl Identity {
    pub(super) fn has_birth_time(self) -> bool {
        self.birth != 0
    }

    /// Returns `true` only if the two certainly belong to different files.
    pub(super) fn has_other_birth_time(self, other: Identity) -> bool {
        self.has_birth_time() && other.has_birth_time() && self.birth != other.birth
    }
}

/// The metadata of a file. Times are nanoseconds since the epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stat {
    pub(super) identity: Identity,
    pub(super) size: u64,
    /// Whether the owner may execute the file.
    pub(super) executable: bool,
    /// The permission bits, if they are known.
    pub(super) mode: Option<u32>,
    mtime: i64,
    /// The time of the last status change. `None` marks the stat as untrusted: it then equals the
    /// stat of no file on disk, so the next scan hashes the file.
    ctime: Option<i64>,
}

impl Stat {
    pub(super) fn of(metadata: &Metadata) -> Self {
        let identity = Identity {
            inode: metadata.ino(),
            birth: metadata.created().map_or(0, nanoseconds),
        };
        let mode = Some(if metadata.is_symlink() {
            LINK_MODE
        } else {
            metadata.mode() & 0o777
        });
        if metadata.is_dir() {
            return Self {
                identity,
                mode,
                ..Self::default()
            };
        }
        let time = |seconds: i64, fraction| seconds.saturating_mul(SECOND).saturating_add(fraction);
        Self {
            identity,
            size: metadata.len(),
            mode,
            executable: metadata.is_file() && metadata.mode() & 0o100 != 0,
            mtime: time(metadata.mtime(), metadata.mtime_nsec()),
            ctime: Some(time(metadata.ctime(), metadata.ctime_nsec())),
        }
    }

    /// Whether only the owner can read, or `None` if the permissions are unknown.
    pub(super) fn is_private(&self) -> Option<bool> {
        self.mode.map(|mode| mode & 0o044 == 0)
    }

    /// Whether the users outside the group can read, or `None` if the permissions are unknown. They
    /// must also be able to enter a directory.
    pub(super) fn is_public(&self, is_directory: bool) -> Option<bool> {
        let needed = if is_directory { 0o005 } else { 0o004 };
        self.mode.map(|mode| mode & needed == needed)
    }

    pub(super) fn is_link(&self) -> bool {
        self.mode == Some(LINK_MODE)
    }

    /// Returns the stat to cache for a file whose contents were read after `time`.
    ///
    /// Two writes within one tick of the file system's clock give a file the same timestamps, so
    /// the second could go unnoticed. If the file was modified around `time`, the result is
    /// therefore marked as untrusted, which makes the next scan hash the file. If the mtime is a
    /// whole second, the tick is assumed to be two seconds.
    pub(super) fn cached_at(self, time: SystemTime) -> Self {
        let tick = if self.mtime % SECOND == 0 {
            2 * SECOND
        } else {
            SECOND / 50
        };
        let racy = nanoseconds(time).saturating_sub(tick) <= self.mtime
            && self.mtime <= nanoseconds(SystemTime::now()).saturating_add(tick);
        if racy { self.untrusted() } else { self }
    }

    /// The time since the file last changed. This uses the ctime, because programs that copy files
    /// may set an old mtime. Returns a very long duration if that time is in the future.
    pub(super) fn age(&self) -> Duration {
        let changed = self.ctime.unwrap_or(self.mtime);
        let age = nanoseconds(SystemTime::now()).saturating_sub(changed);
        Duration::from_nanos(age.try_into().unwrap_or(u64::MAX))
    }

    /// Returns whether the two have the same birth time, size and modification time, whatever their
    /// inodes.
    pub(super) fn resembles(&self, other: &Stat) -> bool {
        self.identity.birth == other.identity.birth
            && self.size == other.size
            && self.mtime == other.mtime
    }

    pub(super) fn modified(&self) -> FileTime {
        FileTime::from_nanoseconds(self.mtime)
    }

    pub(super) fn untrusted(self) -> Self {
        Self {
            ctime: None,
            ..self
        }
    }

    /// Returns the stat to cache for a file that was renamed at `time`. `self` is the file's stat
    /// before the rename, and `after` is its stat afterwards. A rename changes only the ctime, so
    /// any other difference means that another process changed the file. The result is then marked
    /// as untrusted, which makes the next scan hash the file.
    pub(super) fn renamed(self, after: Self, time: SystemTime) -> Self {
        let expected = Self {
            ctime: after.ctime,
            ..self
        };
        if after == expected {
            after.cached_at(time)
        } else {
            self.untrusted()
        }
    }
}

/// The time since a file or a directory last changed. It is very long if that is in the future.
pub(super) fn time_since_change(metadata: &Metadata) -> Duration {
    let changed = metadata.ctime().saturating_mul(SECOND);
    let age = nanoseconds(SystemTime::now())
        .saturating_sub(changed.saturating_add(metadata.ctime_nsec()));
    Duration::from_nanos(age.try_into().unwrap_or(u64::MAX))
}

fn nanoseconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |duration| duration.as_nanos() as i64)
}

/// Hashes the rest of a file.
pub(super) fn hash(file: &File) -> io::Result<BlobId> {
    let mut file = Progress::within_file(file.metadata()?.len()).counting(file);
    let mut hasher = Sha256::new();
    let mut buffer = [0; 32 * 1024];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(BlobId::from_bytes(hasher.finalize().into())),
            Ok(count) => hasher.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
