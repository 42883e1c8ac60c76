//! Finds the files that a program has open. A recording waits for one that it has emptied.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// The longest time for which an emptied file waits for its new content. A log or a lock file may
/// stay empty and open for good.
const MAX_CONTENT_WAIT: Duration = Duration::from_secs(300);

/// The inodes and devices of open files. They are known only on Linux, and only for the processes
/// that this user may inspect.
pub(super) struct OpenFiles(BTreeSet<(u64, u64)>);

impl OpenFiles {
    /// The files that are open, or mapped, for writing.
    pub(super) fn writers() -> OpenFiles {
        OpenFiles::list(0o200, None)
    }

    /// The files that another process reads.
    pub(super) fn readers() -> OpenFiles {
        OpenFiles::list(0o400, Some(std::process::id()))
    }

    #[cfg(target_os = "linux")]
    fn list(access: u32, skipped_process: Option<u32>) -> OpenFiles {
        let mut files = BTreeSet::new();
        for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
            let id = process.file_name().to_string_lossy().parse().ok();
            if id.is_some() && id != skipped_process {
                files.extend(linux::descriptors(&process.path(), access));
                files.extend(linux::mappings(&process.path()));
            }
        }
        OpenFiles(files)
    }

    #[cfg(not(target_os = "linux"))]
    fn list(_access: u32, _skipped_process: Option<u32>) -> OpenFiles {
        OpenFiles(BTreeSet::new())
    }

    pub(super) fn contains(&self, file: &Metadata) -> bool {
        self.0.contains(&(file.ino(), file.dev()))
    }

    /// Like [`contains`](Self::contains), on any device. btrfs reports another one for a mapping.
    pub(super) fn may_contain(&self, file: &Metadata) -> bool {
        let inode = file.ino();
        self.0
            .range((inode, 0)..=(inode, u64::MAX))
            .next()
            .is_some()
    }
}

/// Whether `file` was emptied a short time ago and is still open, as in `slow-command > file`.
pub(super) fn awaits_content(file: &Metadata, writers: &OnceCell<OpenFiles>) -> bool {
    let age = file.modified().ok().and_then(|time| time.elapsed().ok());
    file.len() == 0
        && age.is_some_and(|age| age < MAX_CONTENT_WAIT)
        && !is_own_output(file)
        && writers.get_or_init(OpenFiles::writers).contains(file)
}

/// `hub sync > log` would otherwise wait for itself on every run.
fn is_own_output(file: &Metadata) -> bool {
    let streams = [io::stdout().as_fd(), io::stderr().as_fd()].map(|fd| fd.try_clone_to_owned());
    let mut outputs = streams
        .into_iter()
        .filter_map(|stream| File::from(stream.ok()?).metadata().ok());
    outputs.any(|output| (output.dev(), output.ino()) == (file.dev(), file.ino()))
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

    pub(super) fn descriptors(
        process: &Path,
        access: u32,
    ) -> impl Iterator<Item = (u64, u64)> + use<> {
        let links = fs::read_dir(process.join("fd"))
            .into_iter()
            .flatten()
            .flatten();
        // The mode of the link shows how the file was opened.
        let open =
            links.filter(move |link| link.metadata().is_ok_and(|link| link.mode() & access != 0));
        open.filter_map(|link| {
            // The flag avoids a wait for the server of an unrelated network file system.
            let file = statx(CWD, link.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
            Some((
                file.stx_ino,
                makedev(file.stx_dev_major, file.stx_dev_minor),
            ))
        })
    }

    /// A shared mapping can write to its file after the descriptor is closed.
    pub(super) fn mappings(process: &Path) -> Vec<(u64, u64)> {
        let parse = |line: &str| {
            let mut fields = line.split_ascii_whitespace();
            fields
                .nth(1)
                .filter(|access| access.contains('w') && access.ends_with('s'))?;
            let (major, minor) = fields.nth(1)?.split_once(':')?;
            let number = |text| u32::from_str_radix(text, 16).ok();
            let device = makedev(number(major)?, number(minor)?);
            Some((fields.next()?.parse().ok()?, device))
        };
        let maps = fs::read(process.join("maps")).unwrap_or_default();
        String::from_utf8_lossy(&maps)
            .lines()
            .filter_map(parse)
            .collect()
    }
}
