//! Runs the chart's dashboards and alerting rules on a real Prometheus that scrapes a cluster.

mod dashboard;
mod drill;

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::json;
use testkit::cluster::{Cluster, Role};
use tokio::sync::watch;

use super::flush;
use crate::cluster::team::Team;
use crate::cluster::{POLL_INTERVAL, TIMEOUT, log, until};
use crate::support::BINARY;
use crate::support::prometheus::{ACTIVE_ALERTS, JOB, Prometheus};
use dashboard::{Dashboard, items, number, query_of, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dashboards_and_alerts_match_a_loaded_cluster() {
    // Some of the billing dashboard's metrics exist only with a free tier.
    let flags = [
        "--lease-ttl=2m",
        "--hosting-free=false",
        "--billing-price-per-gb=0.10",
        "--free-tier-enabled=true",
        // The check of this address never passes, which must raise no alert.
        "--hosting-url=http://127.0.0.1:1",
    ];
    let mut cluster = Cluster::new(BINARY, &flags);
    let nodes = [Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    let [front, first, second] = nodes;
    let targets = nodes.map(|node| cluster[node].metrics_address());
    let prometheus = Prometheus::start(&targets, "2s");
    cluster.start_all(&[front, first]).await;
    // A rate needs a sample from before the load.
    let scraped = "minca_host_handshakes_total and on () minca_host_commits_total";
    until("Prometheus scrapes the cluster", async || {
        prometheus
            .get("query", scraped)
            .await
            .is_ok_and(|data| data["result"] != json!([]))
    })
    .await;

    let rounds = watch::Sender::new(());
    let team = Team::create(&cluster, [front; 2]).await;
    let writing = tokio::spawn(team.run(rounds.subscribe()));
    rounds.send_replace(());
    let load = format!(
        "load --url {} --spaces 8 --rate 20 --duration 5s",
        cluster[front].url_text()
    );
    cluster.run(front, &load).await;
    drop(rounds);
    let mut team = writing.await.unwrap();
    Box::pin(team.assert_converges()).await;
    flush(&cluster, front).await;
    cluster.start(second).await;
    cluster.until_balanced().await;
    Box::pin(team.assert_served()).await;
    log("load finished");

    for target in targets {
        prometheus.lint(target).await;
    }
    let started = Instant::now();
    loop {
        let mut problems = dashboard_problems(&prometheus).await;
        problems.extend(rule_problems(&prometheus).await);
        if problems.is_empty() {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "{problems:#?}");
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    }
    cluster.assert_healthy();
}

/// Every query must return a number, with the labels that its legend uses.
async fn dashboard_problems(prometheus: &Prometheus) -> Vec<String> {
    let mut problems = Vec::new();
    let mut queries = 0;
    for dashboard in Dashboard::all() {
        for variable in dashboard.query_variables() {
            let query = text(&variable["query"]);
            let (metric, label) = between(query, "label_values(", ")")
                .next()
                .unwrap()
                .split_once(", ")
                .unwrap();
            if !prometheus
                .query(metric)
                .await
                .iter()
                .any(|series| series["metric"][label] == JOB)
            {
                problems.push(format!("{query} does not offer {JOB}"));
            }
        }

        for target in dashboard.targets() {
            let complete = query_of(target);
            // This checks the syntax, which is all that can be checked for alerts and past faults.
            prometheus.query(&complete).await;
            let legend = target["legendFormat"].as_str().unwrap_or_default();
            if complete.contains("ALERTS") || ["Failing", "Degraded", "Waiting"].contains(&legend) {
                continue;
            }

            // A graph's second line hides the series that stay at zero.
            let query = complete.lines().next().unwrap();
            assert!(
                !query.contains("vector("),
                "a default hides missing data: {query}"
            );

            let has_data = prometheus.query(query).await.iter().any(|series| {
                number(series).is_finite()
                    && between(legend, "{{", "}}").all(|label| series["metric"][label].is_string())
            });
            if !has_data {
                problems.push(format!("no data for {legend:?}: {query}"));
            }
            queries += 1;
        }
    }

    assert!(queries > 0);
    problems
}

/// Every rule must evaluate, select series that exist, and be inactive.
async fn rule_problems(prometheus: &Prometheus) -> Vec<String> {
    let mut problems = Vec::new();
    let mut probes = BTreeSet::new();
    let data = prometheus.get("rules", "").await.unwrap();
    for rule in items(&data["groups"]).flat_map(|group| items(&group["rules"])) {
        if rule["health"] != "ok" {
            problems.push(format!(
                "{} is not evaluated: {}",
                rule["name"], rule["lastError"]
            ));
        }

        let selectors: Vec<_> = selectors(text(&rule["query"])).collect();
        for (metric, matchers) in &selectors {
            probes.insert(format!("{metric}{{{matchers}}}"));
            // A misspelt value goes unnoticed in a negation, or as one of several alternatives.
            for matcher in matchers.split(',') {
                let (label, values) = matcher.split_once('"').unwrap();
                let label = label.trim_end_matches(['=', '!', '~']);
                for value in values.trim_end_matches('"').split('|') {
                    probes.insert(format!(r#"{metric}{{{label}=~"{value}"}}"#));
                }
            }
        }

        let description = rule["annotations"]["description"].as_str();
        for label in between(description.unwrap_or_default(), "$labels.", " ") {
            probes.insert(format!(r#"{}{{{label}!=""}}"#, selectors[0].0));
        }
    }

    // This cluster has no TLS. `deployment::tls` checks that series.
    probes
        .retain(|probe| !probe.starts_with("minca_host_tls_certificate_expiry_timestamp_seconds{"));
    assert!(!probes.is_empty());

    for probe in probes {
        if prometheus.query(&probe).await.is_empty() {
            problems.push(format!(
                "a rule expects a series that does not exist: {probe}"
            ));
        }
    }

    for alert in prometheus.query(ACTIVE_ALERTS).await {
        problems.push(format!("active alert: {}", alert["metric"]));
    }
    problems
}

/// The metric name and matchers of each `name{matchers}` in a query.
fn selectors(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('}').filter_map(|part| {
        let (before, matchers) = part.split_once('{')?;
        Some((before.rsplit([' ', '(']).next()?, matchers))
    })
}

fn between<'a>(text: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start)
        .skip(1)
        .map(move |rest| rest.split_once(end).unwrap().0)
}
