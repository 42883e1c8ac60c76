//! Counts each statement's work from the plans that Postgres's `auto_explain` logs.

use std::collections::BTreeMap;

/// The settings of a server that can log its plans. [`ENABLE`] starts the logging.
pub const SETTINGS: [&str; 6] = [
    "shared_preload_libraries=auto_explain",
    "auto_explain.log_analyze=on",
    "auto_explain.log_buffers=on",
    "auto_explain.log_timing=off",
    "auto_explain.log_nested_statements=on",
    "log_line_prefix=",
];

/// Logs the plans of all later sessions.
pub const ENABLE: &str = "ALTER DATABASE postgres SET auto_explain.log_min_duration = 0";

/// The work of all calls of one statement. The unit is one row that a plan node returned or
/// rejected, or one buffer. Rows reveal a join that compares cached rows again and again, and
/// buffers reveal a scan of dead index entries.
#[derive(Default)]
pub struct Work {
    pub calls: u64,
    pub total: u64,
    pub milliseconds: f64,
    /// The work of the most expensive call, and that call's plan.
    pub most: u64,
    pub plan: String,
}

/// The work of each statement, by its text with single spaces.
pub type Statements = BTreeMap<String, Work>;

pub fn parse(log: &str) -> Statements {
    let mut statements = Statements::new();
    for entry in log.split("LOG:  duration: ").skip(1) {
        let (duration, entry) = entry.split_once(" ms").unwrap();
        // The last entry may be incomplete.
        let Some((_, entry)) = entry.split_once("Query Text: ") else {
            continue;
        };
        let Some(first_node) = entry.find("  (cost=") else {
            continue;
        };
        let (text, plan) = entry.split_at(entry[..first_node].rfind('\n').unwrap());
        let text = text.split("\tQuery Parameters: ").next().unwrap();
        let text: Vec<_> = text.split_whitespace().collect();

        let amount = count(plan);
        let work = statements.entry(text.join(" ")).or_default();
        work.calls += 1;
        work.total += amount;
        work.milliseconds += duration.parse::<f64>().unwrap();
        if amount > work.most {
            work.most = amount;
            plan.clone_into(&mut work.plan);
        }
    }
    statements
}

fn count(plan: &str) -> u64 {
    // Postgres prints the average of a node's loops.
    let mut loops = 0.0;
    let mut rows = 0.0;
    for line in plan.lines() {
        if let Some(returned) = number_after(line, "(actual rows=") {
            loops = number_after(line, " loops=").unwrap_or(0.0);
            rows += returned * loops;
        } else if line.contains("Rows Removed by") {
            rows += number_after(line, ": ").unwrap_or(0.0) * loops;
        }
    }

    // The first node's buffers include those of the others.
    let buffers = plan.lines().find(|line| line.contains("Buffers: "));
    let buffers = ["hit=", "read="].map(|name| number_after(buffers?, name));
    (rows + buffers.into_iter().flatten().sum::<f64>()) as u64
}

fn number_after(line: &str, prefix: &str) -> Option<f64> {
    let (_, rest) = line.split_once(prefix)?;
    rest.split([' ', ')']).next()?.parse().ok()
}

#[test]
fn the_rows_that_a_join_rejects_count_as_work() {
    let log = "LOG:  duration: 1.5 ms  plan:
\tQuery Text: SELECT 1
\t    FROM a, b
\tNested Loop  (cost=0.1..9.0 rows=1 width=4) (actual rows=2 loops=1)
\t  Rows Removed by Join Filter: 98
\t  Buffers: shared hit=3 read=1
\t  ->  Index Scan using c on a  (cost=0.1..4.0 rows=1 width=4) (actual rows=10 loops=1)
\t        Buffers: shared hit=2
\t  ->  Index Scan using d on b  (cost=0.1..4.0 rows=1 width=4) (actual rows=10 loops=10)
\t        Rows Removed by Filter: 5
";
    assert_eq!(
        parse(log)["SELECT 1 FROM a, b"].most,
        2 + 98 + 4 + 10 + 100 + 50
    );
}
