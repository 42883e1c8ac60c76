//! `holdfast member verify`: checks what each host and mirror stores.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use minca_client::advanced::replica::Replica;
use minca_client::verification::{Coverage, Report};
use minca_client::{Client, ClientError};
use minca_record::json::{Object, Value};
use terminal::progress::{Progress, Suspending};
use units::{describe_size, plural};

use super::args::SpaceSelector;
use super::hints::{explain, print_notices};
use super::mirrors::wait_for_mirrors;
use super::output::{Output, print_json, print_line};
use super::program::default_space;
use super::sync::{LOST_ACCESS, space_name};

/// `holdfast member verify`
#[derive(Clone, Debug, Args)]
pub struct VerifyArgs {
    /// Read every version and file. Otherwise, the command checks that every file exists, and reads
    /// a random sample.
    #[arg(long)]
    all: bool,
    /// Send each host and mirror what it lacks, and check that again.
    #[arg(long)]
    repair: bool,
    /// Timeout for each request to a host.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(1..=86_400))]
    timeout: Duration,
    #[command(flatten)]
    selector: SpaceSelector,
    /// Print one line of JSON per space and place.
    #[arg(long)]
    json: bool,
}

/// Runs the command with `client`.
///
/// # Errors
/// A loss, a place that was not checked, or a local failure.
pub async fn verify(client: &Client, args: &VerifyArgs, out: Output<'_>) -> Result<()> {
    let _progress = super::work::show_work();
    let out: Output<'_> = &mut Suspending(out);
    client.set_timeout(args.timeout);
    wait_for_mirrors(client)?;
    let mut space = None;
    if args.selector.is_explicit() || default_space().is_some() {
        space = Some(args.selector.find(client.folder())?.space.id());
    }
    let coverage = if args.all {
        Coverage::All
    } else {
        Coverage::Sample
    };

    let plan = Box::pin(client.plan_verification(space, coverage)).await;
    print_notices(client, args.json, out)?;
    let plan = plan?;

    if !args.json {
        for space in plan.spaces_without_copy() {
            writeln!(
                out,
                "Skipped {}, which has no host or mirror",
                space_name(client, space)
            )?;
        }
        for space in plan.spaces_without_access() {
            let name = space_name(client, space);
            writeln!(out, "{name} {LOST_ACCESS} with the host that refuses it")?;
        }
        let scope = if args.all {
            "everything"
        } else {
            "one chunk of every file, and a random sample"
        };
        writeln!(
            out,
            "Checking {scope}: about {} to download",
            describe_size(plan.download_bytes())
        )?;
    }

    let task = Progress::bytes("Checking").of(plan.total_bytes());
    let mut reports = plan.run(|bytes| task.advance(bytes)).await?;
    drop(task);
    ensure!(
        !reports.is_empty() || !plan.spaces_without_access().is_empty(),
        "there is no host or mirror to check"
    );

    if args.repair {
        for report in &mut reports {
            plan.repair(report).await?;
        }
    }

    if args.json {
        for (status, spaces) in [
            ("no copy", plan.spaces_without_copy()),
            ("lost access", plan.spaces_without_access()),
        ] {
            for space in spaces {
                let skipped = [("space", space.to_string()), ("status", status.to_owned())];
                print_json(out, &Object::from(skipped))?;
            }
        }
        for report in &reports {
            print_json(out, &to_json(report))?;
        }
    } else {
        print_places(client, &reports, out)?;
    }

    let remedy = if args.repair {
        "repeat the repair on a device that has the data, or tell the host's operator"
    } else {
        "run `holdfast member verify --all --repair`"
    };
    let has_loss =
        |report: &Report| report.is_damaged() || (!args.repair && !report.repaired.is_empty());
    ensure!(
        !reports.iter().any(has_loss),
        "a host or mirror has lost data: {remedy}"
    );
    ensure!(
        reports.iter().all(Report::is_intact),
        "the check is incomplete: sync each device, and try again"
    );
    for closed in plan.spaces_without_access() {
        ensure!(
            !client.space(closed)?.inspect(Replica::is_viewer)?,
            "the host of {} was not checked: {}",
            space_name(client, closed),
            explain(&ClientError::ViewerKeyOutdated)
        );
    }
    ensure!(
        space.is_none() || plan.spaces_without_access().is_empty(),
        "a host was not checked, because it refuses this device"
    );
    Ok(())
}

/// The states of a report, from the worst to the best.
const STATUSES: [&str; 4] = ["damaged", "not checked", "repaired", "intact"];

fn status(report: &Report) -> &'static str {
    let [damaged, not_checked, repaired, intact] = STATUSES;
    if report.is_damaged() {
        damaged
    } else if !report.is_intact() {
        not_checked
    } else if !report.repaired.is_empty() {
        repaired
    } else {
        intact
    }
}

/// Summarizes a place by its worst state. If that is not the state of every space, counts the
/// others too.
fn summarize(reports: &[&Report]) -> String {
    let mut parts = Vec::new();
    for state in STATUSES {
        let count = reports
            .iter()
            .filter(|report| status(report) == state)
            .count();
        let spaces = plural(count, "space");
        match state {
            _ if count == 0 => {}
            "intact" if !parts.is_empty() => parts.push(format!("no problem in {spaces}")),
            _ => parts.push(format!("{state} ({spaces})")),
        }
    }
    parts.join(", ")
}

fn print_places(client: &Client, reports: &[Report], out: Output<'_>) -> Result<()> {
    let mut places: BTreeMap<String, Vec<&Report>> = BTreeMap::new();
    for report in reports {
        places
            .entry(report.place.to_string())
            .or_default()
            .push(report);
    }
    for (place, reports) in places {
        print_line(out, &format!("{place}: {}", summarize(&reports)))?;
        for report in reports {
            let name = space_name(client, report.space);
            for finding in findings(report) {
                print_line(out, &format!("  {name}: {finding}"))?;
            }
        }
    }
    Ok(())
}

fn findings(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    for loss in &report.lost {
        lines.push(format!("{loss} is missing or damaged"));
    }
    for path in &report.damaged_segments {
        lines.push(format!(
            "{} is damaged. If a repair leaves it, another device wrote it: sync that device with the mirror, or \
             else delete that file",
            path.display()
        ));
    }
    for loss in &report.repaired {
        lines.push(format!("{loss} was lost, and has been replaced"));
    }
    for file in &report.unconfirmed {
        lines.push(format!(
            "file {} is absent: it is either not uploaded yet or lost",
            file.id
        ));
    }
    if report.uploaded > 0 {
        lines.push(format!(
            "sent {} that the host lacked",
            plural(report.uploaded, "version")
        ));
    }
    lines.extend(
        report
            .not_checked
            .iter()
            .map(|reason| format!("not checked: {reason}")),
    );
    lines
}

fn to_json(report: &Report) -> Object {
    Object::from([
        ("space", Value::from(report.space.to_string())),
        ("place", report.place.to_string().into()),
        ("status", status(report).into()),
        ("findings", Value::array(findings(report))),
    ])
}
