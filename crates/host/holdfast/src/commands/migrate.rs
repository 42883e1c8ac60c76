//! `holdfast migrate`: creates or upgrades the Postgres schema.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::output::{eprint_line, print_line};
use server::config::{Config, ConfigArgs};
use server::storage::database::{migrate_schema, wait_for};

/// Arguments of `holdfast migrate`.
#[derive(Args)]
pub struct MigrateArgs {
    /// Number of shards for a new database, 1 to 1024. It cannot be changed later [default: 64]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// How long to wait for the database to accept connections
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = units::seconds(0..=86_400))]
    wait: Duration,
    /// How long to keep trying while another session, such as pg_dump, holds a lock that is needed
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = units::seconds(0..=86_400))]
    lock_wait: Duration,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Migrates the schema and prints the old and new versions.
///
/// # Errors
/// Postgres is not configured or unreachable, or a migration failed.
pub async fn run(args: &MigrateArgs, config: &Config) -> Result<()> {
    let report = |cause: &str| eprint_line(format!("Waiting for the database: {cause}"));
    let report_holder = |holder: &str| {
        let limit = units::describe_duration_roughly(args.lock_wait);
        eprint_line(format!(
            "Waiting for a lock that {holder} holds. Trying for {limit} in all (--lock-wait)."
        ))
    };
    let migrate = || migrate_schema(config, args.shards, args.lock_wait, report_holder);
    let migrated = wait_for(migrate, args.wait, report).await?;
    print_line(format!(
        "The schema is at version {} (before: {}).\nShards: {}.",
        migrated.to, migrated.from, migrated.shards
    ))
}
