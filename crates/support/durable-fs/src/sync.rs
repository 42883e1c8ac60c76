//! The system calls that write files to disk. `.clippy.toml` forbids them everywhere else.
//!
//! On macOS, `fsync` only hands data to the drive, and `F_FULLFSYNC` also empties the drive's
//! cache. Some file systems, such as exFAT and network shares, do not support that call.
#![expect(clippy::disallowed_methods, reason = "this module wraps them")]

use std::io;
use std::os::fd::AsFd;

use rustix::fs;
use rustix::io::retry_on_intr;

/// The number of paths up to which a [`SyncBatch`] syncs each separately. Syncing a whole file
/// system also waits for other programs' writes, so it is slower when there are few paths.
const MAX_SEPARATE_SYNCS: usize = 16;

/// Makes a file's contents and metadata, or a directory's entries, durable.
pub fn sync_file(file: impl AsFd) -> io::Result<()> {
    #[cfg(target_vendor = "apple")]
    with_fallback(|| fs::fcntl_fullfsync(&file), || fs::fsync(&file))?;
    #[cfg(not(target_vendor = "apple"))]
    retry_on_intr(|| fs::fsync(&file))?;
    Ok(())
}

/// Makes a file's contents and length durable. Its times may still be lost.
pub fn sync_contents(file: impl AsFd) -> io::Result<()> {
    cfg_select! {
        target_os = "linux" => Ok(retry_on_intr(|| fs::fdatasync(&file))?),
        _ => sync_file(file),
    }
}

/// Makes the changes to all directories on the file system of `directory` durable.
///
/// Only Linux also waits for the contents of files, so sync those with [`sync_file`] or a
/// [`SyncBatch`].
pub fn sync_file_system(directory: impl AsFd) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    fs::syncfs(directory)?;
    #[cfg(not(target_os = "linux"))]
    {
        fs::sync();
        sync_file(directory)?;
    }
    Ok(())
}

/// Makes many files and directories of one file system durable, with few waits for the drive.
///
/// Pass each of them to [`add_file`](Self::add_file), and then call [`finish`](Self::finish). A
/// large batch costs one `syncfs` on Linux. Elsewhere it costs a plain `fsync` for each file, and
/// one full sync.
#[derive(Clone, Copy, Debug)]
pub struct SyncBatch {
    syncs_file_system: bool,
}

impl SyncBatch {
    /// A batch that also has the effect of [`sync_file_system`], for changes whose paths are
    /// unknown.
    pub const FILE_SYSTEM: SyncBatch = SyncBatch {
        syncs_file_system: true,
    };

    /// Chooses the faster method for the given number of paths.
    pub fn for_paths(count: usize) -> SyncBatch {
        SyncBatch {
            syncs_file_system: count > MAX_SEPARATE_SYNCS,
        }
    }

    /// Whether [`add_file`](Self::add_file) has an effect. If not, a caller need not open the
    /// files.
    pub fn needs_each_file(self) -> bool {
        !(self.syncs_file_system && cfg!(target_os = "linux"))
    }

    /// Adds a file or directory after its last change. It is durable once the batch has finished.
    pub fn add_file(self, file: impl AsFd) -> io::Result<()> {
        if !self.syncs_file_system {
            sync_file(file)?;
        } else if self.needs_each_file() {
            retry_on_intr(|| fs::fsync(&file))?;
        }
        Ok(())
    }

    /// Waits until everything that was added is durable. `directory` must be on the same file
    /// system.
    pub fn finish(self, directory: impl AsFd) -> io::Result<()> {
        if self.syncs_file_system {
            sync_file_system(directory)?;
        }
        Ok(())
    }
}

/// Calls `plain_sync` only if the file system does not support `full_sync`. After an I/O error, a
/// second call could succeed although the kernel has dropped the data.
#[cfg(any(target_vendor = "apple", test))]
fn with_fallback(
    full_sync: impl FnMut() -> rustix::io::Result<()>,
    plain_sync: impl FnMut() -> rustix::io::Result<()>,
) -> rustix::io::Result<()> {
    use rustix::io::Errno;

    let unsupported = [
        Errno::NOTSUP,
        Errno::OPNOTSUPP,
        Errno::NOTTY,
        Errno::NOSYS,
        Errno::INVAL,
    ];
    match retry_on_intr(full_sync) {
        Err(error) if unsupported.contains(&error) => retry_on_intr(plain_sync),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn an_unsupported_full_sync_returns_the_result_of_the_plain_one() {
        for error in [Errno::NOTSUP, Errno::NOTTY, Errno::INVAL] {
            for plain in [Ok(()), Err(Errno::IO)] {
                assert_eq!(with_fallback(|| Err(error), || plain), plain);
            }
        }
    }

    #[test]
    fn a_failed_or_interrupted_full_sync_never_falls_back() {
        for last in [Ok(()), Err(Errno::IO), Err(Errno::NOSPC), Err(Errno::DQUOT)] {
            let mut results = vec![last, Err(Errno::INTR)];
            let result = with_fallback(|| results.pop().unwrap(), || panic!("fell back"));
            assert_eq!(result, last);
        }
    }
}
