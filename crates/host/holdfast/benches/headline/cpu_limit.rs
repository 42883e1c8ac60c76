//! Limits the CPU time of a running process with a cgroup (v1 or v2), which needs root.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use crate::report::Report;
use crate::report::Target::AtMost;

const PERIOD_MICROS: f64 = 100_000.0;

/// Dropping the limit returns the process to this program's cgroup.
pub(crate) struct CpuLimit {
    pid: u32,
    group: PathBuf,
    own_group: PathBuf,
}

impl CpuLimit {
    /// Limits the process `pid` to a fraction of one core, which must be at least 0.01. If that
    /// fails, reports the scenario as skipped, which counts as a missed target, and returns `None`.
    pub(crate) fn apply_or_skip(pid: u32, cores: f64, report: &mut Report) -> Option<CpuLimit> {
        match CpuLimit::apply(pid, cores) {
            Ok(limit) => Some(limit),
            Err(cause) => {
                eprintln!("  skipped: {cause}");
                eprintln!("  Run it as root, with a writable cgroup controller `cpu`.");
                report.add("skipped for lack of a CPU cgroup", 1.0, AtMost(0.0));
                None
            }
        }
    }

    fn apply(pid: u32, cores: f64) -> Result<CpuLimit, String> {
        let memberships = fs::read_to_string("/proc/self/cgroup")
            .map_err(|error| format!("cannot read /proc/self/cgroup: {error}"))?;
        let quota = (cores * PERIOD_MICROS).round();
        let name = format!("holdfast-bench-{pid}");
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
        if let Err(error) = fs::remove_dir(&self.group) {
            eprintln!("  cannot remove {}: {error}", self.group.display());
        }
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
