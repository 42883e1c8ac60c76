//! Checks the size of the help, and generates the settings and command references from it.

use std::fmt::Write;
use std::path::Path;

use clap::{Arg, Command};
use holdfast::internals::{command, parse};

const GENERATED: &str = "<!-- Generated. To update: UPDATE_REFERENCE=1 cargo test reference -->";

const SETTINGS_INTRODUCTION: &str = "\
A setting can be given in three places. A flag overrides a variable, which overrides the file.

| Place | Example for `bucket.flush-interval` |
| --- | --- |
| Flag | `--bucket-flush-interval 1m` |
| Environment variable | `HOLDFAST_BUCKET_FLUSH_INTERVAL=1m` |
| TOML file named by `--config` or `HOLDFAST_CONFIG` | `flush-interval = \"1m\"` in the table `[bucket]` |

`holdfast config check` prints the effective settings and their sources as a TOML file.

- **Durations** need a unit: `15s`, `5m`, `1h30m`, `30d`. They are whole seconds, except for CPU time.
  A setting in days takes `30` or `30d`.
- **Sizes** are binary (`512MiB`, `512Mi`), decimal (`20GB`, `20G`) or a number of bytes.
- **Booleans** are `true` or `false`, also in flags: `--hosting-free true`.
- **Lists** are separated by commas, or are arrays in the file.
- **Relative paths** start at the working directory, also in the file.
- Empty values, unknown keys and variables that look like a misspelled setting are errors.
- Defaults for memory, connections and threads are lowered to fit the process's memory, CPU and file
  descriptor limits.
";

fn build_command(width: usize) -> Command {
    let mut command = command().term_width(width);
    command.build();
    command
}

/// The command and its descendants. Those of `member`, which is a client, are left out.
fn with_descendants(command: &Command) -> Vec<Command> {
    let children = command
        .get_subcommands()
        .filter(|child| child.get_name() != "help" && command.get_name() != "member");
    let mut all = vec![command.clone()];
    all.extend(children.flat_map(with_descendants));
    all
}

fn settings_row(setting: &Arg) -> String {
    let help = setting.get_long_help().or(setting.get_help());
    let help = help.unwrap().to_string().replace("\n\n", " ");
    let (description, default) =
        match (help.split_once(" [default: "), setting.get_default_values()) {
            (Some((text, default)), _) => (text, default.trim_end_matches(']').to_owned()),
            (None, [default]) => (help.as_str(), format!("`{}`", default.to_str().unwrap())),
            (None, _) => panic!("the help of `{}` states no default", setting.get_id()),
        };
    let choices = setting.get_possible_values();
    let choices: Vec<_> = choices
        .iter()
        .map(|choice| format!("`{}`", choice.get_name()))
        .collect();
    let value = if choices.is_empty() {
        setting.get_value_names().unwrap()[0].to_lowercase()
    } else {
        choices.join(", ")
    };
    format!(
        "| `{}` | {value} | {default} | {description}. |\n",
        setting.get_id()
    )
}

/// Compares a page with `expected`, or rewrites it if `UPDATE_REFERENCE` is set.
fn check_reference(name: &str, expected: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(folder.join(name), expected).unwrap();
    }
    assert!(
        std::fs::read_to_string(folder.join(name)).unwrap() == expected,
        "docs/reference/{name} is stale: run this test with UPDATE_REFERENCE=1"
    );
}

#[test]
fn the_settings_reference_is_current() {
    let mut page = format!("# Settings\n\n{GENERATED}\n\n{SETTINGS_INTRODUCTION}");
    let command = build_command(100);
    let mut current = "";
    for setting in command.find_subcommand("serve").unwrap().get_arguments() {
        let Some(heading) = setting
            .get_help_heading()
            .filter(|_| setting.get_id() != "config")
        else {
            continue;
        };
        if heading != current {
            current = heading;
            write!(page, "\n## {heading}\n\n").unwrap();
            page += "| Setting | Value | Default | Description |\n| --- | --- | --- | --- |\n";
        }
        page += &settings_row(setting);
    }
    check_reference("settings.md", &page);
}

#[test]
#[cfg(feature = "client")]
fn the_command_reference_is_current() {
    let mut page = format!(
        "# Commands\n\n{GENERATED}\n\nAll commands except `load` and `member` also accept \
         `--config` and every [setting](settings.md).\n"
    );
    for mut command in with_descendants(&build_command(100)) {
        let help = command.render_help().to_string();
        let usage = &help[help.find("Usage:").unwrap()..];
        let name = command.get_bin_name().unwrap_or("holdfast");
        let about = command.get_long_about().or(command.get_about()).unwrap();
        let about = about.to_string().replace("\n\n", ". ");
        write!(
            page,
            "\n## {name}\n\n{}.\n\n```text\n",
            about.trim_end_matches('.')
        )
        .unwrap();
        for line in usage.split("\nSettings:").next().unwrap().lines() {
            writeln!(page, "{}", line.trim_end()).unwrap();
        }
        page += "```\n";
    }
    check_reference("cli.md", &page);
}

#[test]
fn the_short_help_of_serve_fits_on_a_screen() {
    let mut command = build_command(80);
    let serve = command.find_subcommand_mut("serve").unwrap();
    let help = serve.render_help().to_string();
    assert!(help.lines().count() <= 26, "{help}");
    assert!(help.lines().all(|line| line.len() <= 80), "{help}");
    assert!(
        help.contains("--store-url <URL>") && !help.contains("--limits-"),
        "{help}"
    );
}

#[test]
fn the_long_help_of_serve_is_brief_and_leaves_tuning_to_the_reference() {
    let mut command = build_command(100);
    let serve = command.find_subcommand_mut("serve").unwrap();
    let help = serve.render_long_help().to_string();
    assert!(help.lines().count() < 200, "{help}");
    for setting in serve
        .get_arguments()
        .filter(|argument| !argument.is_hide_set())
    {
        let is_tuning = setting
            .get_help_heading()
            .is_some_and(|heading| heading.starts_with("Tuning"));
        let flag = format!("--{}", setting.get_long().unwrap());
        assert_eq!(help.contains(&format!(" {flag}")), !is_tuning, "{flag}");
    }
    assert!(help.contains("--log-filter") && !help.contains("--limits-"));
}

#[test]
fn other_commands_accept_the_settings_without_listing_them() {
    for mut command in with_descendants(&build_command(100)) {
        let help = command.render_long_help().to_string();
        assert_eq!(
            help.contains("--lease-ttl"),
            command.get_name() == "serve",
            "{help}"
        );
    }
    let flags = ["holdfast", "carry", "list", "--lease-ttl=20s"];
    command().try_get_matches_from(flags).unwrap();
}

#[test]
#[ignore = "slow: ./test core"]
fn a_misspelled_flag_gets_a_suggestion() {
    for command in ["serve", "doctor"] {
        for (wrong, right) in [
            ("--lease-seconds=5", "'--lease-ttl'"),
            (
                "--bucket-flush-after-seconds=5",
                "'--bucket-flush-interval'",
            ),
            ("--limits-ping-seconds=5", "'--limits-ping-interval'"),
            ("--store-uri=x", "'--store-url'"),
        ] {
            let error = parse(["holdfast", command, wrong]).unwrap_err();
            assert!(error.to_string().contains(right), "{error}");
        }
    }
}

#[test]
fn the_main_help_lists_every_command_once() {
    let help = command().render_help().to_string();
    for command in command().get_subcommands() {
        let line = format!("\n  {} ", command.get_name());
        assert_eq!(help.matches(&line).count(), 1, "{line}: {help}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn every_command_and_setting_accepts_the_same_sizes_and_durations() {
    let mut checked = std::collections::BTreeSet::new();
    let mut commands = vec![build_command(100)];
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().cloned());
        for argument in command.get_arguments() {
            let Some([value_name]) = argument.get_value_names() else {
                continue;
            };
            // Each argument has its own range, so one of the amounts must be valid in all its
            // forms.
            let amounts: &[&[&str]] = match value_name.as_str() {
                "SIZE" => &[
                    &[
                        "20000000", "20MB", "20mb", "20 M", "0.02GB", "20Mi", "20mib",
                    ],
                    &["20000", "20kB", "20kb", "20 K", "0.02MB", "20Ki", "20kib"],
                ],
                "DURATION" => &[&["120s", "2m", "1m 60s", "2min", "120000ms"]],
                "DAYS" => &[&["14", "14d", "2w", "336h"]],
                _ => continue,
            };
            let value = Arg::new("value").value_parser(argument.get_value_parser().clone());
            let parser = Command::new("test").arg(value);
            let accepts = |text: &&str| parser.clone().try_get_matches_from(["test", text]).is_ok();
            assert!(
                amounts.iter().any(|forms| forms.iter().all(accepts)),
                "{}: {}",
                command.get_name(),
                argument.get_id()
            );
            checked.insert(value_name.to_string());
        }
    }
    assert_eq!(checked.len(), 3, "{checked:?}");
}
