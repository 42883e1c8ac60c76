//! The scenario `distance`: devices that are 100 ms away from the host, whose bucket may be
//! distant too.
//!
//! Each part is one function in `EXTENDED`. Most parts start a [`setup::DistantHost`], prepare
//! their data without latency, and then time one operation with [`setup::Link::measure`].

pub(crate) mod files;
pub(crate) mod maintenance;
pub(crate) mod members;
mod setup;
pub(crate) mod small_files;
pub(crate) mod spaces;

use crate::host;
use crate::report::Report;
use crate::report::Target::AtMost;

/// Reports a cost whose target is a ratio to an earlier release. `measure` takes a host binary.
/// The ratio is reported only if the variable BASELINE names that release's binary.
async fn compare_with_baseline(
    report: &mut Report,
    name: &str,
    max_ratio: f64,
    measure: impl AsyncFn(String) -> f64,
) {
    let cost = measure(host::binary()).await;
    report.add(name, cost, None);

    let Ok(binary) = std::env::var("BASELINE") else {
        return eprintln!("  set BASELINE to check the target, a ratio of at most {max_ratio}");
    };
    let baseline = measure(binary).await;
    report.add("the same with the baseline", baseline, None);
    report.add("ratio to the baseline", cost / baseline, AtMost(max_ratio));
}
