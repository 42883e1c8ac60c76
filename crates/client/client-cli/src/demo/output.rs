//! Terminal output for `holdfast try`: a line for each step and a progress bar for the upload.

use std::io::Write;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::{Progress, Report};

/// Maximum number of bucket objects to print. The rest are only counted.
const MAX_LISTED_OBJECTS: usize = 6;

/// Prints the demo's progress to `out`. The progress bar is drawn on standard error if that is a
/// terminal.
pub struct DemoPrinter<'a> {
    out: &'a mut (dyn Write + Send),
    bar: ProgressBar,
}

impl<'a> DemoPrinter<'a> {
    /// Creates a printer that draws its bar on standard error.
    pub fn new(out: &'a mut (dyn Write + Send)) -> DemoPrinter<'a> {
        DemoPrinter::with_draw_target(out, ProgressDrawTarget::stderr())
    }

    /// Creates a printer that draws its bar on `target`.
    pub fn with_draw_target(
        out: &'a mut (dyn Write + Send),
        target: ProgressDrawTarget,
    ) -> DemoPrinter<'a> {
        let bar = ProgressBar::with_draw_target(None, target);
        let style = ProgressStyle::with_template("  {bar:40} {pos}/{len} stored");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        DemoPrinter { out, bar }
    }

    /// Prints one step.
    pub fn print_progress(&mut self, progress: &Progress) -> std::io::Result<()> {
        let out = &mut self.out;
        match progress {
            Progress::Founded { space, account } => {
                writeln!(out, "A new account founded a private space.")?;
                writeln!(out, "  account  {account}")?;
                writeln!(out, "  space    {space}")
            }
            Progress::Hosted => {
                writeln!(
                    out,
                    "The host stores the space without its key, so it cannot read the content."
                )
            }
            Progress::Connected { device: 1, node } => {
                writeln!(
                    out,
                    "A first device connected and verified the host's identity."
                )?;
                writeln!(out, "  host     {node}")
            }
            Progress::Connected { .. } => {
                writeln!(out, "A second device of the same account connected.")
            }
            Progress::Wrote { stored, total, .. } => {
                self.bar.set_length(*total as u64);
                self.bar.set_position(*stored as u64);
                if stored < total {
                    return Ok(());
                }
                self.bar.finish_and_clear();
                writeln!(
                    out,
                    "It wrote {total} encrypted records, and the host stored all of them."
                )
            }
            Progress::FirstDeviceDiscarded => {
                writeln!(out, "The first device was discarded with all its data.")
            }
            Progress::SecondDeviceRead { records } => {
                writeln!(out, "It downloaded and decrypted all {records} records.")
            }
            Progress::EditedAndDeleted { records } => writeln!(
                out,
                "It edited one record and deleted another; the host stored both changes. \
                 {records} records remain."
            ),
            Progress::Bucket(objects) if objects.is_empty() => {
                writeln!(
                    out,
                    "The bucket is still empty: backups are written shortly after each commit."
                )
            }
            Progress::Bucket(objects) => {
                writeln!(
                    out,
                    "Backup objects in the bucket, from which the space can be restored:"
                )?;
                for object in objects.iter().take(MAX_LISTED_OBJECTS) {
                    writeln!(out, "  {:>9}  {}", object.bytes, object.key)?;
                }
                match objects.len().saturating_sub(MAX_LISTED_OBJECTS) {
                    0 => Ok(()),
                    more => writeln!(out, "  and {more} more"),
                }
            }
        }
    }

    /// Prints the final summary.
    pub fn print_summary(&mut self, report: &Report) -> std::io::Result<()> {
        let records = report.records;
        let versions = report.versions;
        let seconds = report.elapsed.as_secs_f64();
        writeln!(
            self.out,
            "Done in {seconds:.1} s: {records} records, {versions} versions."
        )
    }
}
