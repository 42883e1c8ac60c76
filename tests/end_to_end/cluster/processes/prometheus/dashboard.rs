//! Reads the chart's dashboards, and evaluates their tiles with their own queries and thresholds.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::prometheus::{CHART, JOB, Prometheus};

pub struct Dashboard(Value);

impl Dashboard {
    pub fn all() -> Vec<Dashboard> {
        let files = fs::read_dir(format!("{CHART}/dashboards")).unwrap();
        files
            .map(|file| Dashboard::read(file.unwrap().path()))
            .collect()
    }

    pub fn overview() -> Dashboard {
        Dashboard::read(format!("{CHART}/dashboards/overview.json"))
    }

    fn read(path: impl AsRef<Path>) -> Dashboard {
        Dashboard(serde_json::from_slice(&fs::read(path).unwrap()).unwrap())
    }

    pub fn query_variables(&self) -> impl Iterator<Item = &Value> {
        items(&self.0["templating"]["list"]).filter(|variable| variable["type"] == "query")
    }

    /// The queries of the annotations and of all panels, including those in collapsed rows.
    pub fn targets(&self) -> Vec<&Value> {
        let collapsed = items(&self.0["panels"]).flat_map(|row| items(&row["panels"]));
        let panels = items(&self.0["panels"]).chain(collapsed);
        let targets = panels.flat_map(|panel| items(&panel["targets"]));
        targets
            .chain(items(&self.0["annotations"]["list"]))
            .collect()
    }

    /// The colour of each tile on the first screen, by title. Each alert is an entry of its own.
    pub async fn colors(&self, prometheus: &Prometheus) -> BTreeMap<String, String> {
        let mut colors = BTreeMap::new();
        for panel in items(&self.0["panels"]).filter(|panel| panel["type"] == "stat") {
            let title = text(&panel["title"]);
            let steps = &panel["fieldConfig"]["defaults"]["thresholds"]["steps"];
            // Grafana draws missing data in the colour of the first step.
            colors.insert(title.to_owned(), text(&steps[0]["color"]).to_owned());
            for series in prometheus.query(&query_of(&panel["targets"][0])).await {
                let reached = items(steps).take_while(|step| {
                    step["value"]
                        .as_f64()
                        .is_none_or(|lowest| number(&series) >= lowest)
                });
                let color = text(&reached.last().unwrap()["color"]);
                let name = series["metric"]["name"].as_str().unwrap_or(title);
                colors.insert(name.to_owned(), color.to_owned());
            }
        }
        colors
    }
}

/// A target's query, with values for Grafana's variables.
pub fn query_of(target: &Value) -> String {
    text(&target["expr"])
        .replace("$job", JOB)
        .replace("$__rate_interval", "10m")
        .replace("$__interval", "30s")
        .replace("$__range", "10m")
}

/// The value of a series in a query's result.
pub fn number(series: &Value) -> f64 {
    text(&series["value"][1]).parse().unwrap()
}

pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub fn text(string: &Value) -> &str {
    string.as_str().unwrap()
}
