//! Limits the CPU time of a running process, which needs root.

use testkit::cgroup::CpuLimit;

use crate::report::Report;
use crate::report::Target::AtMost;

/// Limits the process `pid` to a fraction of one core. If that fails, reports the scenario as
/// skipped, which counts as a missed target, and returns `None`.
pub(crate) fn limit_cpu_or_skip(pid: u32, cores: f64, report: &mut Report) -> Option<CpuLimit> {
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
