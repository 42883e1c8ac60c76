//! Runs the selected command.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{ArgMatches, FromArgMatches};
use server::config::{Config, Environment, LoadedConfig, Resources, raise_descriptor_limit};
use server::{admin_access, telemetry};
use terminal::escape_control;
use terminal::progress::{self, Progress};

use super::{Cli, Command, ConfigCommand, manuals};
use crate::commands::failed_objects::failed_key;
use crate::commands::output::{Stdout, eprint_line, format_error, print};
#[cfg(feature = "client")]
use crate::commands::try_out;
use crate::commands::{
    admin, bucket, carry, doctor, explain, export, health, import, key, migrate, restore, serve,
    verify,
};

/// Runs the command that the process's arguments select, and reports its error.
pub fn main() -> ExitCode {
    let matches = super::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    match run(&matches) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprint_line(format!("holdfast: {}", format_error(&error)));
            if let Some(key) = failed_key(&error) {
                eprint_line(format!(
                    "The failed request was for: {}",
                    escape_control(key)
                ));
            }
            ExitCode::FAILURE
        }
    }
}

/// Returns false if the command failed and has already reported why.
fn run(matches: &ArgMatches) -> Result<bool> {
    let command = Cli::from_arg_matches(matches)?.command;
    raise_descriptor_limit();
    let runtime = tokio::runtime::Runtime::new()?;
    let matches = innermost(matches);
    let config = || load_config(matches);
    let may_take_long = matches!(
        command,
        Command::Admin(_)
            | Command::Bucket(_)
            | Command::Doctor(_)
            | Command::Export(_)
            | Command::Import(_)
            | Command::Migrate(_)
            | Command::Restore(_)
            | Command::Verify(_)
    );
    let _progress = may_take_long.then(|| Progress::activity("Working"));

    match command {
        Command::Serve(args) => return runtime.block_on(serve::run(&args, matches)),
        Command::Doctor(_) => {
            let is_healthy = runtime.block_on(doctor::run(matches, &mut Stdout));
            // A check that timed out may still be blocked in a system call.
            runtime.shutdown_background();
            return Ok(is_healthy?);
        }
        Command::Health(args) => print(&runtime.block_on(health::run(&args, matches))?)?,
        Command::Config(ConfigCommand::Check(_)) => crate::commands::config::check(matches)?,
        Command::Admin(args) => runtime.block_on(admin::run(&args, &config()?))?,
        Command::Carry(command) => runtime.block_on(carry::run(command, &config()?))?,
        Command::Bucket(command) => return runtime.block_on(bucket::run(command, &config()?)),
        Command::Key(args) => key::run(&args, &config()?)?,
        Command::AdminToken(_) => print(&(admin_access::token(&config()?)? + "\n"))?,
        Command::Migrate(args) => runtime.block_on(migrate::run(&args, &config()?))?,
        Command::Restore(args) => runtime.block_on(restore::run(&args, &config()?))?,
        Command::Verify(args) => {
            let config = config()?;
            if args.repair {
                // A repair may run a worker, which reports some errors only in its log.
                telemetry::init_errors_only()?;
            }
            let report = runtime.block_on(verify::run(&args, &config, &mut progress::stderr()))?;
            print(&report.render(args.json)?)?;
            return Ok(report.has_passed());
        }
        Command::Export(args) => return runtime.block_on(export::run(&args, &config()?)),
        Command::Import(args) => runtime.block_on(import::run(&args, &config()?))?,
        Command::Explain(args) => {
            let output = runtime.block_on(explain::run(&args, &config()?))?;
            if let Some(warning) = output.warning {
                eprint_line(format!("holdfast: {warning}"));
            }
            print(&output.text)?;
        }
        Command::Completions { shell } => print(&manuals::completions(shell))?,
        Command::Manpages { folder } => manuals::write_man_pages(&folder)
            .with_context(|| format!("cannot write to {}", folder.display()))?,
        #[cfg(feature = "client")]
        Command::Try(args) => runtime.block_on(try_out::run(args, &config()?))?,
        #[cfg(feature = "client")]
        Command::Member(args) => {
            runtime.block_on(client_cli::member::run(args, &mut std::io::stdout()))?
        }
        #[cfg(feature = "client")]
        Command::Load(args) => return runtime.block_on(client_cli::load::run(args)),
    }
    Ok(true)
}

/// The matches of the selected subcommand, which contain the settings' flags.
fn innermost(mut matches: &ArgMatches) -> &ArgMatches {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    matches
}

fn load_config(matches: &ArgMatches) -> Result<Config> {
    let mut loaded = LoadedConfig::load(matches, &Environment::from_process())?;
    // The reports matter only to `serve` and `doctor`.
    let _ = loaded.fit(Resources::detect());
    Ok(loaded.config)
}
