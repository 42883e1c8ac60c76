//! `holdfast admin top`, `limited` and `sign-ups`.

use std::fmt::Write;

use admin::{Ranking, SignUpsRequest, SignUpsView, SubscriptionDetails, TopView};
use serde::{Deserialize, Serialize};

use super::render::Render;

/// Parses the argument of `sign-ups`.
pub(super) fn parse_cap(text: &str) -> Result<SignUpsRequest, String> {
    let mut request = SignUpsRequest::default();
    match text {
        "closed" | "open" => request.closed = Some(text == "closed"),
        "unlimited" => request.per_day = Some(None),
        "paused" => request.per_day = Some(Some(0)),
        count => {
            let expected = "expected a number, `paused`, `unlimited`, `closed` or `open`";
            request.per_day = Some(Some(count.parse().map_err(|_| expected)?));
        }
    }
    Ok(request)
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
        let cap = match self.per_day {
            None => "limited only per address".to_owned(),
            Some(0) => "paused".to_owned(),
            Some(count) => format!("limited to {count} a day"),
        };
        if !self.closed {
            return format!("Free sign-ups are {cap}.");
        }
        format!(
            "Sign-ups are closed: newcomers can neither sign up nor pay. After `holdfast admin \
             sign-ups open`, free sign-ups are {cap}."
        )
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
