//! `holdfast member host status`: how the account's subscriptions stand.

use std::io::Write;

use anyhow::{bail, ensure};
use hosting::status::Status;
use hosting::subscription::State;
use indicatif::HumanBytes;
use minca_record::json::{Object, Value};

use super::carrying::{open_own, registry_entry};
use super::{StatusArgs, typed_origin, with_advice};
use crate::clock::UnixTime;
use crate::commands::changing::explained;
use crate::commands::{plain, print_json};
use crate::folder::MemberFolder;
use crate::hosts::call::HostClient;
use crate::hosts::registry::{UsedHost, keep_host, used_hosts};

/// How a subscription stands, as far as is known.
pub(super) enum Standing {
    /// The host said so just now.
    Now(Status),
    /// It gave no good answer, and said this once, if anything.
    Then(Option<Status>, anyhow::Error),
}

pub(super) async fn status(
    folder: &mut MemberFolder,
    args: &StatusArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let asked = args.url.as_deref().map(typed_origin).transpose()?;
    let Some(registry) = registry_entry(folder)? else {
        return none_used(asked.as_deref(), args.json, out);
    };
    let mut registry = open_own(folder, &registry, out)?;
    let mut hosts = used_hosts(&registry);
    hosts.retain(|host| asked.as_ref().is_none_or(|asked| *asked == host.url));
    if hosts.is_empty() {
        return none_used(asked.as_deref(), args.json, out);
    }
    let (all, mut failed) = (hosts.len(), 0);
    for mut host in hosts {
        let client = HostClient::new(&host.url);
        let standing = match client.subscriber(host.host, host.key()).status().await {
            Ok(said) => {
                host.take_receipt(&said.receipt, &said.status);
                explained(keep_host(&mut registry, &host, UnixTime::now()))?;
                Standing::Now(said.status)
            }
            Err(error) => {
                failed += 1;
                Standing::Then(host.status(), with_advice(error, folder, Some(&host)))
            }
        };
        tell(&host, &standing, args.json, out)?;
    }
    ensure!(
        failed == 0,
        "the status request failed for {failed} of {all} hosts"
    );
    Ok(())
}

fn none_used(asked: Option<&str>, json: bool, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
    if let Some(asked) = asked {
        bail!("this account does not use the host at {asked}");
    }
    if !json {
        writeln!(
            out,
            "This account has no host yet. Add one with `holdfast member host use <url>`."
        )?;
    }
    Ok(())
}

/// Tells how a subscription stands.
pub(super) fn tell(
    host: &UsedHost,
    standing: &Standing,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let now = UnixTime::now().seconds();
    let (status, error) = match standing {
        Standing::Now(status) => (Some(status), None),
        Standing::Then(status, error) => (status.as_ref(), Some(error)),
    };
    if json {
        return print_json(out, &as_json(host, status, error, now));
    }
    writeln!(out, "{} ({})", plain(&host.name), plain(&host.url))?;
    if let Some(error) = error {
        writeln!(out, "  status request failed: {error}")?;
    }
    match status {
        Some(status) => tell_status(host, status, now, out),
        None => Ok(writeln!(out, "  No earlier status is available.")?),
    }
}

/// Tells what a host said of a subscription.
pub(super) fn tell_status(
    host: &UsedHost,
    status: &Status,
    now: u64,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    for line in lines(status, now) {
        writeln!(out, "  {line}")?;
    }
    let is_paid = matches!(status.state, State::Active | State::Grace);
    if is_paid && !status.is_carrying {
        let url = plain(&host.url);
        writeln!(
            out,
            "The host carries no spaces for this account. Run `holdfast member host use {url}` \
             to resume, or `host leave` to remove it."
        )?;
    }
    Ok(())
}

/// The day of a moment in seconds since 1970.
pub(super) fn day(seconds: u64) -> String {
    let moment = UnixTime::from_milliseconds(seconds.saturating_mul(1000)).to_string();
    moment.split('T').next().unwrap_or_default().to_owned()
}

/// What a status says, for people, a line for each thing.
pub(super) fn lines(status: &Status, now: u64) -> Vec<String> {
    let state = match status.state {
        State::None => "none: the host has no such subscription",
        State::Active => "active",
        State::Grace => "grace period: unpaid and ending soon",
        State::Lapsed => "lapsed: unpaid",
    };
    let mut lines = vec![format!("state    {state}")];
    if status.paid_until > 0 {
        let renews = if status.renews {
            ", renews automatically"
        } else {
            ""
        };
        lines.push(format!("paid     until {}{renews}", day(status.paid_until)));
    }
    lines.push(format!("spaces   {}", status.spaces));
    let quota = status
        .quota
        .map(|quota| format!(" of {}", HumanBytes(quota)));
    if let Some(bytes) = status.bytes {
        let quota = quota.unwrap_or_default();
        lines.push(format!("storage  {}{quota}", HumanBytes(bytes)));
    } else if let Some(quota) = quota {
        lines.push(format!(
            "storage  at most{}",
            quota.trim_start_matches(" of")
        ));
    }
    if let Some(full) = status.full {
        let since = day(full.since);
        lines.push(format!(
            "full     since {since}: no new spaces or files are accepted"
        ));
    }
    lines.push(format!("updated  {}", ago(now.saturating_sub(status.at))));
    lines
}

fn as_json(
    host: &UsedHost,
    status: Option<&Status>,
    error: Option<&anyhow::Error>,
    now: u64,
) -> Object {
    let mut json = Object::from([
        ("url", Value::from(host.url.as_str())),
        ("name", host.name.as_str().into()),
        ("host", host.host.to_string().into()),
        ("subscription", host.key().did().to_string().into()),
        ("answered", error.is_none().into()),
    ]);
    if let Some(error) = error {
        json.insert("error", error.to_string());
    }
    let Some(status) = status else { return json };
    json.insert("state", status.state.word());
    json.insert("paidUntil", status.paid_until);
    json.insert("renews", status.renews);
    json.insert("carrying", status.is_carrying);
    json.insert("spaces", status.spaces);
    for (name, bytes) in [("bytes", status.bytes), ("quota", status.quota)] {
        if let Some(bytes) = bytes {
            json.insert(name, bytes);
        }
    }
    json.insert("full", status.full.is_some());
    json.insert("at", status.at);
    json.insert("age", now.saturating_sub(status.at));
    json
}

/// How long ago something was, in seconds; for people.
fn ago(seconds: u64) -> String {
    let units = [(24 * 3600, "day"), (3600, "hour"), (60, "minute")];
    let unit = units.into_iter().find(|(length, _)| seconds >= *length);
    match unit.map(|(length, name)| (seconds / length, name)) {
        None => "just now".to_owned(),
        Some((1, name)) => format!("1 {name} ago"),
        Some((count, name)) => format!("{count} {name}s ago"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Account;
    use hosting::status::QuotaNotice;
    use hosting::subscription::SubscriptionId;

    const NOW: u64 = 1_790_424_000;

    fn status() -> Status {
        let did = Account::from_seed([5; 16]).did();
        Status {
            subscription: SubscriptionId::Account(did),
            host: did,
            state: State::Grace,
            paid_until: 1_790_000_000,
            renews: true,
            is_carrying: true,
            spaces: 3,
            at: NOW - 2 * 3600,
            bytes: Some(15 << 30),
            quota: Some(10 << 30),
            full: Some(QuotaNotice {
                since: 1_790_000_000,
                until: NOW,
            }),
            read_key: None,
            fund: None,
        }
    }

    #[test]
    fn a_status_is_told_in_words() {
        let expected = [
            "state    grace period: unpaid and ending soon",
            "paid     until 2026-09-21, renews automatically",
            "spaces   3",
            "storage  15.00 GiB of 10.00 GiB",
            "full     since 2026-09-21: no new spaces or files are accepted",
            "updated  2 hours ago",
        ];
        assert_eq!(lines(&status(), NOW), expected);
    }

    #[test]
    fn what_isnt_known_isnt_told() {
        let plain = Status {
            state: State::Lapsed,
            paid_until: 0,
            at: NOW + 5,
            bytes: None,
            full: None,
            ..status()
        };
        let expected = [
            "state    lapsed: unpaid",
            "spaces   3",
            "storage  at most 10.00 GiB",
            "updated  just now",
        ];
        assert_eq!(lines(&plain, NOW), expected);
    }

    #[test]
    fn time_passes_in_the_largest_unit() {
        let told = [59, 60, 3599, 7200, 86_400, 400 * 86_400].map(ago);
        let expected = [
            "just now",
            "1 minute ago",
            "59 minutes ago",
            "2 hours ago",
            "1 day ago",
            "400 days ago",
        ];
        assert_eq!(told, expected);
    }
}
