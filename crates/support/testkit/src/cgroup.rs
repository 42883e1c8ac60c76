//! Real memory limits for the processes of a test. They need root.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A child of this process's memory cgroup, removed on drop.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a cgroup (v1 or v2) in which the kernel kills a process that needs more than
    /// `bytes`.
    pub fn with_limit(bytes: u64) -> Cgroup {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        crate::services::require("root");
        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let find = |marker| {
            own.lines()
                .find_map(|line| Some(line.split_once(marker)?.1))
        };
        let (parent, limit) = match find(":memory:") {
            Some(path) => (format!("memory{path}"), "memory.limit_in_bytes"),
            None => (find("0::").unwrap().to_owned(), "memory.max"),
        };
        let process = std::process::id();
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let group =
            Cgroup(format!("/sys/fs/cgroup/{parent}/holdfast-test-{process}-{number}").into());
        fs::create_dir(&group.0).expect("permission to create a memory cgroup");
        fs::write(group.0.join(limit), bytes.to_string()).unwrap();
        group
    }

    /// A process joins by writing its id to `cgroup.procs` in this folder.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
