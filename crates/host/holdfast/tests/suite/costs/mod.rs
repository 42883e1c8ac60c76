//! Bounds on the work that the host does per operation, as counts that do not depend on the
//! machine. Run with `--ignored --nocapture` to print the measured values.

mod counters;
mod device;
mod host;
mod scenarios;

use std::fmt::Write;

use counters::{COUNTER_NAMES, Counts};

/// The upper bounds per operation. A statement is one call to SQLite, and a commit makes several.
/// Lower a bound when its operation becomes cheaper. The statements
/// and rows of a download have a wide margin, because the periodic jobs are subtracted only
/// approximately. A delivery is the difference of two writes, which can differ by a row, divided
/// among the readers. Any database work for each reader would count at least 1.
#[rustfmt::skip]
const BOUNDS: [(Operation, Counts); 6] = [
    //                                        allocations  polls  statements  rows
    (Operation::Write,              Counts([        700.0,  18.0,        8.0, 12.0])),
    (Operation::Delivery,           Counts([         18.0,   4.0,        0.5,  0.5])),
    (Operation::DownloadByDevice,   Counts([         21.0,   0.5,        0.1,  0.2])),
    (Operation::DownloadByTakeover, Counts([         23.0,   0.5,        0.1,  0.2])),
    (Operation::AttachedHello,      Counts([         55.0,   8.0,        0.0,  0.0])),
    (Operation::ParkedHello,        Counts([         60.0,   2.0,        0.0,  0.0])),
];

/// The path of the test below. The host's process runs the same test.
const TEST_NAME: &str = "costs::each_operation_stays_within_its_bounds";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    /// One pushed version and its `stored`, with no other device connected.
    Write,
    /// What one reader adds to a write: the push, the reader's `stored`, and the credit for it.
    Delivery,
    /// One record of a download in which the device reconciles and requests the versions.
    DownloadByDevice,
    /// One record of a download in which the host reverses the device's reconciliation.
    DownloadByTakeover,
    /// A hello from a level device, which the worker answers.
    AttachedHello,
    /// A hello from a level device, which the front-end answers.
    ParkedHello,
}

#[test]
#[ignore = "slow: ./test core"]
fn each_operation_stays_within_its_bounds() {
    host::serve_if_child_process();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let measured = runtime.block_on(scenarios::measure_all());

    let mut table = format!("{:<20}", "measured / bound");
    for name in COUNTER_NAMES {
        write!(table, "{name:>22}").unwrap();
    }
    let mut violations = Vec::new();
    for (operation, bounds) in BOUNDS {
        let label = format!("{operation:?}");
        write!(table, "\n{label:<20}").unwrap();
        for (index, name) in COUNTER_NAMES.into_iter().enumerate() {
            let value = measured[&operation].0[index];
            let bound = bounds.0[index];
            let cell = format!("{value:.3} / {bound}");
            write!(table, "{cell:>22}").unwrap();
            if value > bound {
                violations.push(format!(
                    "{label}: {value:.3} {name} exceed the bound of {bound}"
                ));
            } else if operation == Operation::Write && value < bound / 2.0 {
                // A write uses every counter, so this check detects a counter that has stopped
                // working.
                violations.push(format!(
                    "{label}: {value:.3} {name} are below half of the bound of {bound}; \
                     check that the counter still works, and then lower the bound"
                ));
            }
        }
    }
    println!("{table}");
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}
