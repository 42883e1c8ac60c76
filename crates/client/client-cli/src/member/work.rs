//! Labels the progress line with what the library has done.

use minca_client::advanced::WorkDone;
use terminal::progress::{self, Progress};
use units::{describe_size, plural};

/// Shows the library's counts until the result is dropped.
pub(super) fn show_work() -> Progress {
    let shown = Progress::activity("Working");
    progress::follow(|| describe(WorkDone::now()));
    shown
}

fn describe(work: WorkDone) -> String {
    let versions = |count| plural(usize::try_from(count).unwrap_or(usize::MAX), "version");
    let mut parts = vec!["Working".to_owned()];
    if work.stored_versions > 0 {
        parts.push(format!("{} stored", versions(work.stored_versions)));
    }
    if work.confirmed_versions > 0 {
        parts.push(format!("{} uploaded", versions(work.confirmed_versions)));
    }
    if work.stored_bytes > 0 {
        parts.push(format!("{} stored", describe_size(work.stored_bytes)));
    }
    if work.read_bytes > 0 {
        parts.push(format!("{} read", describe_size(work.read_bytes)));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_counts_above_zero_are_named() {
        let mut work = WorkDone::default();
        work.stored_versions = 12;
        work.stored_bytes = 26_000_000;
        assert_eq!(describe(work), "Working, 12 versions stored, 26 MB stored");
    }
}
