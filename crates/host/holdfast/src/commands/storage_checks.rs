//! Checks of the SQLite file and of the bucket's names, which several commands share.

use anyhow::{Context, Result, ensure};
use backup::{NameSample, RestoreProgress, StrayScope, Strays};
use server::config::Config;
use server::storage::bucket::CommandBucket;
use store::IntegrityCheck;
use terminal::escape_control;
use units::plural;

/// Reads the whole SQLite file, if there is one. A host may be running.
///
/// # Errors
/// The file is corrupt or cannot be read.
pub(super) async fn check_sqlite_file(config: &Config, depth: IntegrityCheck) -> Result<()> {
    if config.uses_postgres() || !store::has_sqlite_database(&config.data)? {
        return Ok(());
    }
    let is_intact = store::is_sqlite_intact(&config.data, depth).await;
    let is_intact = is_intact.with_context(|| config.data.display().to_string());
    ensure!(
        is_intact?,
        "the SQLite file is corrupt, which no repair can cure: stop the host, move it aside and run \
         `holdfast restore`. See \"The database is lost\" in docs/operations/restore.md"
    );
    Ok(())
}

/// Searches the configured bucket for stray objects. A folder that does not exist has none.
///
/// # Errors
/// The bucket cannot be listed.
pub(super) async fn find_strays(config: &Config) -> Result<Strays> {
    find_strays_with_progress(config, &RestoreProgress::default()).await
}

/// Like [`find_strays`], and counts the listed objects in `progress`.
pub(super) async fn find_strays_with_progress(
    config: &Config,
    progress: &RestoreProgress,
) -> Result<Strays> {
    if config.remote_bucket()?.is_none() && !config.bucket_folder().try_exists()? {
        return Ok(Strays::default());
    }
    let opened = CommandBucket::open(config).await?;
    let strays = opened
        .bucket
        .for_bulk_jobs()
        .find_strays_with_progress(StrayScope::Bucket, progress)
        .await;
    opened.close().await;
    Ok(strays?)
}

/// The lines that name the stray objects. Empty if there are none.
pub(super) fn describe_strays(strays: &Strays) -> Vec<String> {
    let mut lines = Vec::new();
    if strays.unrelated.count > 0 {
        let objects = plural(strays.unrelated.count, "unrelated object");
        lines.push(format!(
            "Warning: the host ignores {objects} in the bucket:"
        ));
        lines.extend(list_names(&strays.unrelated));
    }
    if strays.misnamed.count > 0 {
        let objects = plural(strays.misnamed.count, "misnamed object");
        lines.push(format!(
            "The bucket has {objects} that the host cannot read. Give each its original name, \
             replace a link with what it points to, and make a folder accessible. Move anything \
             else out of the bucket:"
        ));
        lines.extend(list_names(&strays.misnamed));
    }
    if strays.newer_copies.count > 0 {
        lines.push(
            "The bucket contains a newer copy of a host's bucket, which the host does not read:"
                .to_owned(),
        );
        lines.extend(list_names(&strays.newer_copies));
    }
    lines
}

fn list_names(sample: &NameSample) -> impl Iterator<Item = String> {
    let names = sample
        .names
        .iter()
        .map(|name| format!("  {}", escape_control(name)));
    let more = sample.count - sample.names.len() as u64;
    names.chain((more > 0).then(|| format!("  and {more} more")))
}
