//! `holdfast restore`: rebuilds a lost or outdated database from the bucket.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use backup::{
    Comparison, CopyReport, FailedObjects, MigrationReport, RestoreProgress, RestoreStatus,
};
use clap::Args;
use terminal::escape_control;

use super::failed_objects::{self, describe_failed};
use super::output::{eprint_line, print_line};
use super::storage_checks::{check_sqlite_file, describe_strays, find_strays_with_progress};
use server::config::{Config, ConfigArgs};
use server::storage::recovery;
use store::IntegrityCheck;
use units::plural;

/// Arguments of `holdfast restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// Restore every space, even if no difference from the bucket is found
    #[arg(long)]
    all: bool,
    /// Only read the bucket and report what would come back. Needs no database, and is safe while
    /// the host runs
    #[arg(long, conflicts_with = "all")]
    dry_run: bool,
    /// Take over a stopped reference host from its data folder, which has host.sqlite and host-key.
    /// The folder is only read
    #[arg(long, value_name = "FOLDER", conflicts_with = "dry_run")]
    from: Option<PathBuf>,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs [`recovery::restore`] and prints its summary. Writes its progress to standard error.
///
/// # Errors
/// The restore failed, or the bucket has unreadable documents, misnamed objects or a newer copy of
/// itself.
pub async fn run(args: &RestoreArgs, config: &Config) -> Result<()> {
    let progress = RestoreProgress::default();
    let steps = Box::pin(run_steps(args, config, &progress));
    let followed = progress.clone();
    terminal::progress::follow(move || match followed.status() {
        Some(status) => format!("Progress: {status}"),
        None => "Checking the database and the bucket".to_owned(),
    });
    let print = |status: RestoreStatus| {
        if !terminal::progress::is_shown() {
            eprint_line(format!("Progress: {status}"));
        }
    };
    progress.report_during(steps, print).await
}

async fn run_steps(args: &RestoreArgs, config: &Config, progress: &RestoreProgress) -> Result<()> {
    let restored = if args.dry_run {
        rehearse(config, progress).await
    } else {
        check_sqlite_file(config, IntegrityCheck::PagesAndIndexes).await?;
        restore(args, config, progress).await
    };

    // This lists every object, which is slow in a large bucket. It comes last so that the host can
    // start in the meantime, and it also follows a failure, which the names may explain.
    eprint_line("Checking the names of all objects in the bucket.");
    let strays = find_strays_with_progress(config, progress).await;
    for line in strays.iter().flat_map(describe_strays) {
        print_line(line)?;
    }

    restored?;
    let strays = strays.context("cannot check the bucket for misnamed objects")?;
    ensure!(
        strays.newer_copies.count == 0,
        "a restore from this bucket is outdated: point the bucket settings at the newer copy listed \
         above, or move that copy out of the bucket, then run this command again"
    );
    ensure!(
        strays.misnamed.count == 0,
        "a restore is incomplete without the {} listed above: correct the bucket, then run this \
         command again",
        plural(strays.misnamed.count, "misnamed object")
    );
    Ok(())
}

async fn restore(args: &RestoreArgs, config: &Config, progress: &RestoreProgress) -> Result<()> {
    let from = args.from.as_deref();
    let restored =
        recovery::restore_with_progress(config, args.all, from, progress.clone()).await?;
    if let Some(copy) = &restored.copy {
        print_copy(copy)?;
    }
    if let Some(migration) = &restored.migration {
        print_migration(migration, config)?;
        print_next_steps(migration, from.is_some())?;
    }
    if restored.unadmitted > 0 {
        print_line(format!(
            "Warning: this host is private, and will take {} offline. Before you start it, list \
             the accounts of the old host's `--allow` in `hosting.accounts`.",
            plural(restored.unadmitted, "subscription")
        ))?;
    }

    print_line(format!(
        "Found {} in the bucket; {} scheduled for restore.",
        plural(restored.listed, "space"),
        restored.scheduled
    ))?;
    if restored.subscriptions > 0 {
        print_line(format!(
            "Found {} in the bucket; {} restored.",
            plural(restored.subscriptions, "subscription"),
            restored.restored_subscriptions
        ))?;
    }
    if restored.ledger_entries > 0 {
        let entries = plural(restored.ledger_entries, "ledger entry");
        print_line(format!("Restored {entries}."))?;
    }
    if restored.released > 0 {
        let spaces = plural(restored.released, "space");
        print_line(format!(
            "Stopped hosting {spaces} removed after the database's backup."
        ))?;
    }
    if restored.deleting > 0 {
        let spaces = plural(restored.deleting, "space");
        print_line(format!("The interrupted deletion of {spaces} will resume."))?;
    }

    print_line(
        "Start the host (`holdfast serve`). It serves immediately and restores spaces in the \
         background, requested ones first.",
    )?;

    print_failed(&restored.failed)?;
    if restored.unreadable > 0 {
        bail!(
            "cannot read {} in the bucket: upgrade Holdfast, or recover the damaged objects from a \
             copy of the bucket, then run `holdfast restore` again",
            plural(restored.unreadable, "document")
        );
    }
    ensure!(
        restored.failed.count == 0,
        "the restore is incomplete without the {} listed above. Only their tenants wait, and a \
         running host keeps trying. {}",
        plural(restored.failed.count, "object"),
        failed_objects::REMEDY
    );
    Ok(())
}

async fn rehearse(config: &Config, progress: &RestoreProgress) -> Result<()> {
    let found = recovery::rehearse(config, progress).await?;
    print_line(format!(
        "A restore would bring back {} with {} and {} ({} bytes), {}, {} and {}. Nothing was changed.",
        plural(found.spaces, "space"),
        plural(found.versions, "version"),
        plural(found.files, "file"),
        found.file_bytes,
        plural(found.subscriptions, "subscription"),
        plural(found.ledger_entries, "ledger entry"),
        plural(found.recipients, "recipient"),
    ))?;

    print_line(
        "This counts only what is in the bucket. A running host backs up its newest writes within \
         `bucket.flush-interval`, or at once with `holdfast bucket pause`.",
    )?;

    for (count, noun, doubt) in [
        (
            found.absent_files,
            "file",
            "referenced but not in the bucket: lost, or not uploaded yet",
        ),
        (
            found.empty_spaces,
            "space",
            "without a version in the bucket: empty, not backed up yet, or lost",
        ),
        (
            found.unlisted_spaces,
            "space",
            "without metadata, and restored only when hosted again: retained, or lost",
        ),
    ] {
        if count > 0 {
            print_line(format!(
                "Warning: {} {doubt}. To find out, run `holdfast verify` with the host's database.",
                plural(count, noun)
            ))?;
        }
    }

    print_failed(&found.failed)?;
    if found.unreadable_documents + found.unreadable_segments + found.damaged_files > 0 {
        bail!(
            "a restore could not read {}, {} and {}: run `holdfast verify` with the host's database",
            plural(found.unreadable_documents, "document"),
            plural(found.unreadable_segments, "segment"),
            plural(found.damaged_files, "file"),
        );
    }
    ensure!(
        found.failed.count == 0,
        "a restore would be incomplete without the {} listed above. {}",
        plural(found.failed.count, "object"),
        failed_objects::REMEDY
    );
    Ok(())
}

fn print_failed(failed: &FailedObjects) -> Result<()> {
    for line in describe_failed(failed) {
        print_line(line)?;
    }
    Ok(())
}

fn print_copy(copy: &CopyReport) -> Result<()> {
    let files = plural(copy.files, "file");
    if let Some(comparison) = &copy.comparison {
        print_line(format!(
            "Holdfast has used this bucket before, so only the files that it lacked were copied: \
             {files}."
        ))?;
        return print_comparison(comparison);
    }

    let versions = plural(copy.versions, "version");
    print_line(format!("Copied {versions} and {files} from host.sqlite."))?;
    if copy.damaged_versions > 0 {
        let versions = plural(copy.damaged_versions, "damaged version");
        print_line(format!("Warning: skipped {versions}."))?;
    }
    if copy.skipped_spaces > 0 {
        let spaces = plural(copy.skipped_spaces, "space");
        print_line(format!(
            "Skipped {spaces} that no subscription or pass names."
        ))?;
    }
    Ok(())
}

/// Says what was left in host.sqlite, and fails if the host lacks data or money.
fn print_comparison(found: &Comparison) -> Result<()> {
    print_line("Reminder addresses were neither compared nor imported.")?;
    if found.deleted_subscriptions + found.deleted_spaces > 0 {
        print_line(format!(
            "Warning: did not import {} and {} that this host has deleted. If that was in a \
             rehearsal, keep the folder, and import it into a new database and bucket.",
            plural(found.deleted_subscriptions, "subscription"),
            plural(found.deleted_spaces, "space"),
        ))?;
    }
    if found.unlisted_payments > 0 {
        print_line(format!(
            "The imported balances contain {} that only host.sqlite lists. `holdfast admin \
             reconcile` shows them as uncertain: do not credit them again.",
            plural(found.unlisted_payments, "payment"),
        ))?;
    }

    ensure!(
        !found.is_incomplete(),
        "the import is incomplete, so keep the old host's folder. The bucket lacks {} in {}, {}, \
         {} and {} of host.sqlite. After a rehearsal or an early start, import again into a new \
         database and an empty bucket or prefix, or an unconverted copy of the old host's bucket. \
         If devices have used this host, that would lose their later writes and payments: keep \
         this host instead, which now has the copied files",
        plural(found.versions, "version"),
        plural(found.spaces, "space"),
        plural(found.subscriptions, "subscription"),
        plural(found.balances, "balance"),
        plural(found.payments, "counted payment"),
    );
    Ok(())
}

/// Says what the import may lack, before the operator deletes the reference host's data.
fn print_next_steps(found: &MigrationReport, has_read_database: bool) -> Result<()> {
    if found.missing_files > 0 {
        let remedy = if has_read_database {
            "host.sqlite has no complete copy either, so only devices can supply them."
        } else {
            "They may be in host.sqlite: repeat this command with `--from`."
        };
        print_line(format!(
            "Warning: the bucket lacks {} that versions name. {remedy}",
            plural(found.missing_files, "file")
        ))?;
    }
    if !has_read_database {
        print_line(
            "host.sqlite was not read. A bucket that the reference host got later than its first \
             start also lacks subscriptions and counted payments: see docs/operations/migration.md.",
        )?;
    }
    print_line(
        "Keep the reference host's data until you have started the host, and have run \
         `holdfast verify` and, if it takes cards, `holdfast admin reconcile`.",
    )
}

fn print_migration(found: &MigrationReport, config: &Config) -> Result<()> {
    if !found.unreadable.is_empty() {
        for key in &found.unreadable {
            print_line(format!("Unreadable: {}", escape_control(key)))?;
        }
        bail!(
            "cannot read {} of the reference host, so nothing was imported: repair each one or \
             move it out of the bucket, then run `holdfast restore` again",
            plural(found.unreadable.len() as u64, "object")
        );
    }

    print_line(format!(
        "Converted the reference host's bucket: {}, {} and {} (${} in total).",
        plural(found.spaces, "space"),
        plural(found.spent_payments, "spent payment"),
        plural(found.funds, "balance"),
        found.total_balance,
    ))?;

    if found.funds > 0 && config.billing.price_per_gb.is_none() {
        print_line("Balances are not charged until you set `billing.price-per-gb`.")?;
    }
    if found.detached_subscriptions > 0 {
        print_line(format!(
            "Removed an invalid invite or pass from {}. Devices must hand over again.",
            plural(found.detached_subscriptions, "subscription")
        ))?;
    }
    if found.unnamed_spaces > 0 {
        print_line(format!(
            "Left {} in the bucket that no readable pass names.",
            plural(found.unnamed_spaces, "space")
        ))?;
    }
    Ok(())
}
