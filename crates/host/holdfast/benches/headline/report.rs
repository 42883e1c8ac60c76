//! Collects results, prints them as a table and saves them as CSV.

use std::fmt::Write;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
pub(crate) enum Target {
    AtMost(f64),
    AtLeast(f64),
}

struct Row {
    scenario: String,
    measure: String,
    value: f64,
    target: Option<Target>,
}

impl Row {
    fn is_met(&self) -> Option<bool> {
        self.target.map(|target| match target {
            Target::AtMost(limit) => self.value <= limit,
            Target::AtLeast(limit) => self.value >= limit,
        })
    }

    /// The text of the columns `target` and `verdict`.
    fn judgement(&self) -> (String, &'static str) {
        let target = self.target.map(|target| match target {
            Target::AtMost(limit) => format!("<= {limit}"),
            Target::AtLeast(limit) => format!(">= {limit}"),
        });
        let verdict = self.is_met().map(|met| if met { "met" } else { "MISSED" });
        (target.unwrap_or_default(), verdict.unwrap_or_default())
    }
}

pub(crate) struct Report {
    folder: PathBuf,
    scenario: String,
    rows: Vec<Row>,
}

impl Report {
    pub(crate) fn new(folder: &Path) -> Report {
        std::fs::create_dir_all(folder).unwrap();
        Report {
            folder: folder.to_owned(),
            scenario: String::new(),
            rows: Vec::new(),
        }
    }

    /// Attributes the following rows to `scenario`.
    pub(crate) fn begin(&mut self, scenario: String) {
        self.scenario = scenario;
    }

    /// Adds a row, and saves the scenario's rows so that they survive a later failure.
    pub(crate) fn add(&mut self, measure: &str, value: f64, target: impl Into<Option<Target>>) {
        self.rows.push(Row {
            scenario: self.scenario.clone(),
            measure: measure.to_owned(),
            value,
            target: target.into(),
        });
        let mut csv = "measure,result,target,verdict\n".to_owned();
        for row in self.rows.iter().filter(|row| row.scenario == self.scenario) {
            let (target, verdict) = row.judgement();
            writeln!(csv, "\"{}\",{},{target},{verdict}", row.measure, row.value).unwrap();
        }
        let path = self.folder.join(format!("{}.csv", self.scenario));
        std::fs::write(path, csv).unwrap();
    }

    pub(crate) fn print(&self) {
        let line = |scenario: &str, measure: &str, result: &str, target: &str, verdict: &str| {
            let line = format!("{scenario:28} {measure:50} {result:>8}  {target:8} {verdict}");
            println!("{}", line.trim_end());
        };
        line("Scenario", "Measure", "Result", "Target", "");
        for rows in self.rows.chunk_by(|a, b| a.scenario == b.scenario) {
            for (index, row) in rows.iter().enumerate() {
                let scenario = if index == 0 { &row.scenario[..] } else { "" };
                let is_whole = row.value.abs() >= 100.0 || row.value.fract() == 0.0;
                let result = format!("{:.*}", if is_whole { 0 } else { 2 }, row.value);
                let (target, verdict) = row.judgement();
                line(scenario, &row.measure, &result, &target, verdict);
            }
        }
        let folder = self.folder.canonicalize().unwrap();
        println!("Results are in {}", folder.display());
    }

    pub(crate) fn is_met(&self) -> bool {
        self.rows.iter().all(|row| row.is_met() != Some(false))
    }
}
