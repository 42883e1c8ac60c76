//! Real limits on the memory and CPU time of the processes of a test. They need root.

use std::fs;
use std::io::Write;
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

    /// The most bytes that were charged at once, including the page cache.
    pub fn peak_bytes(&self) -> u64 {
        let read = |file| fs::read_to_string(self.0.join(file));
        let peak = read("memory.peak").or_else(|_| read("memory.max_usage_in_bytes"));
        peak.unwrap().trim().parse().unwrap()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

const PERIOD_MICROS: f64 = 100_000.0;

/// A limit on a running process's CPU time. Dropping it returns the process to this program's
/// cgroup.
pub struct CpuLimit {
    pid: u32,
    group: PathBuf,
    own_group: PathBuf,
}

impl CpuLimit {
    /// Limits the process `pid` to a fraction of one core, which must be at least 0.01.
    pub fn apply(pid: u32, cores: f64) -> Result<CpuLimit, String> {
        let memberships = fs::read_to_string("/proc/self/cgroup")
            .map_err(|error| format!("cannot read /proc/self/cgroup: {error}"))?;
        let quota = (cores * PERIOD_MICROS).round();
        let name = format!("holdfast-cpu-{pid}");
        if let Some(own_group) = find_group(&memberships, "cpu") {
            let limit = CpuLimit::create(pid, own_group.join(name), own_group)?;
            limit.set("cpu.cfs_period_us", &PERIOD_MICROS.to_string())?;
            limit.set("cpu.cfs_quota_us", &quota.to_string())?;
            limit.set("cgroup.procs", &pid.to_string())?;
            return Ok(limit);
        }
        // Version 2 names no controller. There, only the root may have both processes and children
        // with controllers.
        let own_group = find_group(&memberships, "").ok_or("no cgroup controls CPU time")?;
        let limit = CpuLimit::create(pid, Path::new("/sys/fs/cgroup").join(name), own_group)?;
        limit.set("cpu.max", &format!("{quota} {PERIOD_MICROS}"))?;
        limit.set("cgroup.procs", &pid.to_string())?;
        Ok(limit)
    }

    fn create(pid: u32, group: PathBuf, own_group: PathBuf) -> Result<CpuLimit, String> {
        fs::create_dir(&group)
            .map_err(|error| format!("cannot create {}: {error}", group.display()))?;
        Ok(CpuLimit {
            pid,
            group,
            own_group,
        })
    }

    fn set(&self, file: &str, value: &str) -> Result<(), String> {
        let path = self.group.join(file);
        // Without `create`, so that a folder which is not a cgroup causes an error.
        let opened = fs::File::options().write(true).open(&path);
        opened
            .and_then(|mut file| file.write_all(value.as_bytes()))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = fs::write(self.own_group.join("cgroup.procs"), self.pid.to_string());
        let _ = fs::remove_dir(&self.group);
    }
}

/// The folder of this program's cgroup for `controller`, given the text of `/proc/self/cgroup`.
fn find_group(memberships: &str, controller: &str) -> Option<PathBuf> {
    memberships.lines().find_map(|line| {
        let (_, membership) = line.split_once(':')?;
        let (controllers, path) = membership.split_once(':')?;
        let is_match = controllers.split(',').any(|name| name == controller);
        is_match.then(|| PathBuf::from(format!("/sys/fs/cgroup/{controllers}{path}")))
    })
}
