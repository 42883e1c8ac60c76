//! The table `[files]`: budgets and quotas for file attachments (05 §16.6).

use serde::Serialize;

/// Budgets and quotas for files.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct FilesConfig {
    /// Memory budget for file uploads to the bucket. Each part in flight takes 5MiB; further
    /// uploads wait
    #[arg(
        id = "files.upload-memory",
        long = "files-upload-memory",
        value_name = "SIZE",
        default_value = "128MiB",
        value_parser = units::budget()
    )]
    pub upload_memory: u64,

    /// Concurrent 5MiB part uploads per file, 1 to 8. More parts speed up large files when the
    /// bucket has high latency, but must be fetched again after a crash
    #[arg(
        id = "files.parts-per-file",
        long = "files-parts-per-file",
        value_name = "COUNT",
        default_value = "4",
        value_parser = units::count(1..=8)
    )]
    pub parts_per_file: u32,

    /// Size of the in-memory cache of small files
    #[arg(
        id = "files.cache-size",
        long = "files-cache-size",
        value_name = "SIZE",
        default_value = "32MiB",
        value_parser = units::budget()
    )]
    pub cache_size: u64,

    /// Maximum total size of the files in one space. Files over the quota are not fetched until
    /// they fit [default: unlimited]
    #[arg(
        id = "files.quota-per-space",
        long = "files-quota-per-space",
        value_name = "SIZE",
        value_parser = units::budget()
    )]
    pub quota_per_space: Option<u64>,
}
