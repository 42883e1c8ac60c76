//! `holdfast admin top`, `limited` and `sign-ups`.

use std::fmt::Write;

use admin::{Ranking, SignUpsView, SubscriptionDetails, TopView};
use serde::{Deserialize, Serialize};

use super::render::Render;

/// Parses the argument of `sign-ups`.
pub(super) fn parse_cap(text: &str) -> Result<SignUpsView, String> {
    let per_day = match text {
        "unlimited" => None,
        "paused" => Some(0),
        count => Some(
            count
                .parse()
                .map_err(|_| "expected a number, `paused` or `unlimited`")?,
        ),
    };
    Ok(SignUpsView { per_day })
}

/// A subscription in the list of those that a limit affects.
#[derive(Serialize, Deserialize)]
pub(super) struct Limited(pub(super) SubscriptionDetails);

impl Render for Limited {
    fn render(&self) -> String {
        let warnings = self.0.limits.iter().flat_map(|limits| &limits.warnings);
        warnings.fold(self.0.subscription.id.clone(), |out, line| {
            out + "\n  " + line
        })
    }
}

impl Render for SignUpsView {
    fn render(&self) -> String {
        match self.per_day {
            None => "Free sign-ups are limited only per address.".to_owned(),
            Some(0) => "Free sign-ups are paused.".to_owned(),
            Some(count) => format!("Free sign-ups are limited to {count} a day."),
        }
    }
}

impl Render for TopView {
    fn render(&self) -> String {
        render_top(self, None)
    }
}

/// Renders the list of the resource `only`, or all lists.
pub(super) fn render_top(top: &TopView, only: Option<&str>) -> String {
    let lists = [
        &top.storage,
        &top.memory,
        &top.sockets,
        &top.cpu,
        &top.bucket_writes,
        &top.egress,
    ];
    let mut out = String::new();
    for (ranking, payers) in Ranking::ALL.into_iter().zip(lists) {
        if only.is_some_and(|name| name != ranking.name) {
            continue;
        }
        let _ = write!(out, "\n\n{}", ranking.title);
        if payers.is_empty() {
            out += "\n  none";
        }
        for payer in payers {
            let _ = write!(
                out,
                "\n{:>12}  {}",
                (ranking.format)(payer.amount),
                payer.payer
            );
        }
    }
    out.trim_start().to_owned()
}
