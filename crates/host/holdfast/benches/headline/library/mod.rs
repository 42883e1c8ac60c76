//! How the client library's costs grow with the size of a space.

mod measure;

pub(crate) use measure::run_step;

use crate::host::Storage;
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::{Run, scaled};

const SMALL_RECORDS: usize = 1_000;
const LARGE_RECORDS: usize = 100_000;
const DOWNLOADED_RECORDS: usize = 16_000;

/// The bytes that a new device writes to its disk for each record that it downloads.
pub(crate) async fn disk(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[]);
    let url = format!("http://{}", host.address);
    let count = scaled(DOWNLOADED_RECORDS, run.scale);
    let bytes = Box::pin(measure::download_writes(&url, count))
        .await
        .unwrap();
    let kilobytes = bytes / count as f64 / 1e3;
    report.add("kB written per downloaded record", kilobytes, AtMost(4.0));
}

pub(crate) async fn library(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[]);
    let url = format!("http://{}", host.address);
    let large = scaled(LARGE_RECORDS, run.scale).max(SMALL_RECORDS);
    for result in measure::compare(&url, SMALL_RECORDS, large).unwrap() {
        report.add(&result.name, result.value, result.limit.map(AtMost));
    }
}
