//! The layout of the settings in `-h` and `--help`.

use std::fmt::Write;

use clap::{Arg, Command};

use super::keys;

/// The headings of `serve --help` and the reference in order, each with key prefixes. The longest
/// match applies.
const HEADINGS: &[(&str, &[&str])] = &[
    ("General", &[""]),
    ("TLS and proxies", &["tls.", "proxy."]),
    ("Database", &["store."]),
    ("Bucket", &["bucket."]),
    ("Hosting", &["hosting."]),
    ("Billing", &["billing.", "stripe.", "wallet."]),
    ("Free tier", &["free-tier."]),
    ("Email reminders", &["mail."]),
    ("Relay mailbox", &["mailbox."]),
    ("Cluster", &["link.", "lease-ttl"]),
    ("Admin API", &["admin-"]),
    ("Monitoring", &["metrics-listen", "log.", "tracing."]),
    (
        "Tuning: memory and CPU",
        &["space-", "verify-threads", "limits.message-memory"],
    ),
    (
        "Tuning: backups and files",
        &[
            "bucket.flush-",
            "bucket.compaction-",
            "bucket.segment-",
            "bucket.pull-",
            "files.",
        ],
    ),
    ("Tuning: connections", &["limits."]),
    ("Tuning: sync", &["sync."]),
    (
        "Tuning: hosting API",
        &["hosting.requests-", "hosting.new-subscriptions-"],
    ),
];

/// The settings in `serve -h`, with summaries that fit 80 columns beside the flag and the default.
const ESSENTIAL: &[(&str, &str)] = &[
    ("config", "Configuration file in TOML"),
    ("data", "Data folder"),
    ("listen", "Address for devices"),
    ("tls.domain", "Serve HTTPS, with an automatic certificate"),
    (
        "tls.certificate-file",
        "Serve HTTPS, with this PEM certificate",
    ),
    ("metrics-listen", "Metrics and probes"),
    ("host-key", "Host key file, if outside the data folder"),
    ("store.url", "Postgres database to use instead of SQLite"),
    ("bucket.url", "s3://, gs:// or az:// bucket for backups"),
    ("role", "all, front or worker"),
    ("hosting.enabled", "Let accounts subscribe and host spaces"),
    ("hosting.free", "Treat every subscription as paid"),
    (
        "hosting.approval",
        "Admit only the accounts that you approve",
    ),
    ("log.format", "text or json"),
];

const SHORT_FOOTER: &str = "\
`holdfast serve --help` lists more settings. Each can also be set in the
environment (--store-url is HOLDFAST_STORE_URL) or in the configuration file.";

const LONG_FOOTER: &str = "\
Flags override environment variables, which override the configuration file. For example, \
--bucket-flush-interval is HOLDFAST_BUCKET_FLUSH_INTERVAL, and `flush-interval` in the file's \
[bucket] table. `holdfast config check` prints the effective settings. \
docs/reference/settings.md describes them in full, and also those for tuning.

Durations need a unit: 15s, 5m, 1h30m, 30d. Sizes take one (512MiB, 512Mi, 20GB) or are a number of \
bytes. Defaults for memory, connections and threads are lowered to fit the limits of the process.";

/// Lays out a command that has [`ConfigArgs`](super::ConfigArgs): `-h` summarizes the essential
/// settings, and `--help` all but those for tuning.
pub fn list_settings(command: Command) -> Command {
    let mut command = super::ConfigArgs::add_flags(command);
    let summary = summary(&command);
    let mut keys = keys::all();
    keys.insert(0, "config".to_owned());
    keys.sort_by_key(|key| heading(key).0);
    for key in keys {
        // This moves the argument to the end, and clap orders headings by their first argument.
        command = command.mut_arg(&key, |setting| {
            let setting = setting.help_heading(heading(&key).1);
            setting.hide_short_help(true).hide_long_help(true)
        });
    }
    let overview = overview(&command);
    command
        .after_help(format!("{summary}\n{SHORT_FOOTER}"))
        .after_long_help(format!("{}\n\n{LONG_FOOTER}", overview.trim()))
}

/// Hides all settings but `shown` from the help of `command` and its subcommands. They are still
/// accepted.
pub fn hide_settings(command: Command, shown: &[&str]) -> Command {
    let command = command.mut_subcommands(|subcommand| hide_settings(subcommand, shown));
    if !command
        .get_arguments()
        .any(|argument| argument.get_id() == "config")
    {
        return command;
    }
    let keys = keys::all();
    super::ConfigArgs::add_flags(command)
        .mut_args(|argument| match argument.get_id().as_str() {
            id if id == "config" || shown.contains(&id) => argument.help_heading("Settings"),
            id if keys.iter().any(|key| key == id) => argument.hide(true),
            _ => argument,
        })
        .after_help("Accepts all settings of `holdfast serve`.")
}

/// The position and text of the key's heading.
fn heading(key: &str) -> (usize, &'static str) {
    let mut best = (0, (0, ""));
    for (position, (heading, prefixes)) in HEADINGS.iter().enumerate() {
        for prefix in prefixes.iter().filter(|prefix| key.starts_with(**prefix)) {
            best = best.max((prefix.len(), (position, *heading)));
        }
    }
    best.1
}

/// One line per essential setting. clap's own layout would repeat the headings and the full texts.
fn summary(command: &Command) -> String {
    let style = command.get_styles().get_header();
    let mut text = format!("{style}Essential settings:{style:#}\n");
    for (key, summary) in ESSENTIAL {
        let mut settings = command.get_arguments();
        if let Some(setting) = settings.find(|setting| setting.get_id() == key) {
            let _ = writeln!(
                text,
                "  {:<30} {summary}{}",
                usage(setting),
                default(setting)
            );
        }
    }
    text
}

/// The first sentence of each setting that is not for tuning, under its heading.
fn overview(command: &Command) -> String {
    const USAGE_WIDTH: usize = 37;
    const TEXT_WIDTH: usize = 60;
    let style = command.get_styles().get_header();
    let mut text = String::new();
    let mut current = "";
    for setting in command.get_arguments() {
        let Some(heading) = setting
            .get_help_heading()
            .filter(|heading| !heading.starts_with("Tuning"))
        else {
            continue;
        };
        if heading != std::mem::replace(&mut current, heading) {
            let _ = write!(text, "\n{style}{heading}:{style:#}\n");
        }
        let help = setting
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        let help = help.split(" [default: ").next().unwrap_or_default();
        let sentence = help.split(". ").next().unwrap_or_default().to_owned() + &default(setting);
        let mut usage = usage(setting);
        let mut line = String::new();
        for word in sentence.split(' ') {
            if line.len() + word.len() >= TEXT_WIDTH {
                let _ = writeln!(text, "  {:<USAGE_WIDTH$}{line}", std::mem::take(&mut usage));
                line.clear();
            }
            line = format!("{line} {word}");
        }
        let _ = writeln!(text, "  {usage:<USAGE_WIDTH$}{line}");
    }
    text
}

fn usage(setting: &Arg) -> String {
    let value = setting.get_value_names().and_then(<[_]>::first);
    let value = value.map_or("VALUE", |name| name.as_str());
    format!("{} <{value}>", keys::flag(setting.get_id().as_str()))
}

/// Empty unless the default is a plain value.
fn default(setting: &Arg) -> String {
    match setting.get_default_values() {
        [value] if !setting.is_hide_default_value_set() => {
            format!(" [default: {}]", value.to_string_lossy())
        }
        _ => String::new(),
    }
}
