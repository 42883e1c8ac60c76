//! The commands, their flags and their help.

mod dispatch;
mod manuals;

use std::ffi::OsString;
use std::fmt::Write;
use std::path::PathBuf;

use crate::commands::{
    admin, bucket, carry, explain, export, health, import, key, migrate, restore, serve, verify,
};
use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, CommandFactory, Parser, Subcommand};
use server::config::{ConfigArgs, hide_settings, list_settings, nearest_flag};

pub use dispatch::main;

/// The headings of the main help, each with its commands.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Run a host",
        &["serve", "config", "doctor", "health", "key", "migrate"],
    ),
    (
        "Manage users and spaces",
        &["admin", "admin-token", "carry", "explain"],
    ),
    (
        "Back up and restore",
        &["bucket", "verify", "restore", "export", "import"],
    ),
    ("Test a host", &["try", "load", "member"]),
    ("Set up a shell", &["completions", "manpages"]),
];

/// What `--version` prints after the program's name.
const VERSION: &str = if cfg!(debug_assertions) {
    concat!(env!("CARGO_PKG_VERSION"), " (development build)")
} else if option_env!("PROFILE_GUIDED_BUILD").is_some() {
    // `packaging/compile` sets the variable.
    concat!(env!("CARGO_PKG_VERSION"), " (profile-guided build)")
} else {
    env!("CARGO_PKG_VERSION")
};

/// Holdfast hosts Minca spaces: it validates, stores and backs up their signed, end-to-end
/// encrypted records without holding their keys.
#[derive(Parser)]
#[command(name = "holdfast", version = VERSION, max_term_width = 100)]
#[cfg_attr(
    feature = "client",
    command(
        after_help = "To get started, run `holdfast serve`, then `holdfast try` in a second terminal."
    )
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Parses a command line. An unknown flag gets the same suggestion as an unknown key in the file.
pub fn parse(
    arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<ArgMatches, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    // Laying out the help of all commands is slow, and only help and errors show it.
    match Cli::command().try_get_matches_from(&arguments) {
        Err(error) if error.kind() != clap::error::ErrorKind::DisplayVersion => {}
        parsed => return parsed,
    }

    command()
        .try_get_matches_from(arguments)
        .map_err(|mut error| {
            // Among this many flags with common prefixes, clap's own guess is often unrelated.
            if let Some(ContextValue::String(guess)) = error.get(ContextKind::SuggestedArg)
                && nearest_flag(guess).as_ref() == Some(guess)
                && let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidArg)
                && let Some(nearest) = nearest_flag(unknown)
            {
                error.insert(ContextKind::SuggestedArg, ContextValue::String(nearest));
                // The usage line repeats the guess.
                error.remove(ContextKind::Usage);
            }
            error
        })
}

/// The command line, in which each command's help shows only the settings that matter to it.
pub fn command() -> clap::Command {
    let command = Cli::command();
    let template = help_template(&command);
    command.help_template(template).mut_subcommands(|command| {
        let shown: &[&str] = match command.get_name() {
            "serve" => return list_settings(command),
            "admin" | "carry" | "try" => &["data", "admin-url", "admin-token-file"],
            "key" | "admin-token" => &["data", "host-key"],
            "migrate" => &["store.url", "store.url-file"],
            "health" => &["data", "metrics-listen"],
            "config" => &[],
            _ => &["data", "store.url", "bucket.url"],
        };
        hide_settings(command, shown)
    })
}

/// The layout of the main help, with the commands under headings, which clap cannot do itself.
fn help_template(command: &clap::Command) -> String {
    let styles = command.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for subcommand in names
            .iter()
            .filter_map(|name| command.find_subcommand(name))
        {
            let name = subcommand.get_name();
            let about = subcommand.get_about().cloned().unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:<12}{literal:#} {about}");
        }
    }
    text + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run the host until SIGTERM or Ctrl-C. SIGHUP reloads certificates and secrets
    Serve(serve::ServeArgs),
    /// Test a host by syncing two simulated devices through it
    ///
    /// Uses the running host, or starts a temporary one if none is running.
    #[cfg(feature = "client")]
    Try(crate::commands::try_out::TryArgs),
    /// Check the running host, settings, host key, database, bucket, clock and limits
    Doctor(ConfigArgs),
    /// Print the running host's status, and fail if devices cannot use it
    Health(health::HealthArgs),
    /// Inspect the configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Support users, and manage subscriptions, operators and workers
    Admin(admin::AdminArgs),
    /// Add, list and remove hosted spaces
    #[command(subcommand)]
    Carry(carry::CarryCommand),
    /// Check the bucket, or pause and resume its maintenance
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Print the host's DID, the identity that devices pin
    Key(key::KeyArgs),
    /// Print the bootstrap token of the admin API and the console
    AdminToken(ConfigArgs),
    /// Create or upgrade the Postgres schema
    Migrate(migrate::MigrateArgs),
    /// Restore the database from the bucket
    ///
    /// Workers must be stopped. This registers the spaces and subscriptions in the bucket; the host
    /// then restores the spaces' data in the background after it starts. It also imports a
    /// reference host's data, for which it needs the billing settings that the host will run with.
    Restore(restore::RestoreArgs),
    /// Verify the stored data and its backup in the bucket
    Verify(verify::VerifyArgs),
    /// Export spaces to an archive, with the host running or stopped
    Export(export::ExportArgs),
    /// Import and host the spaces in an exported archive
    Import(import::ImportArgs),
    /// Explain why a version or access change was accepted or refused
    Explain(explain::ExplainArgs),
    /// Act as a member's device: create spaces, write records and sync
    #[cfg(feature = "client")]
    Member(client_cli::member::MemberArgs),
    /// Load-test a host, measure latency and verify every write
    #[cfg(feature = "client")]
    Load(client_cli::load::LoadArgs),
    /// Print the completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a folder
    Manpages {
        /// The folder, which is created if it is missing
        folder: PathBuf,
    },
}

#[derive(Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the effective settings with their sources, and fail if `serve` would refuse them
    Check(ConfigArgs),
}
