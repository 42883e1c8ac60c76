//! The table `[files]`: budgets and quotas for file attachments (05 §16.6).

use units::format_size;
use worker::WorkerConfig;

table! {
    /// Budgets and quotas for files.
    #[derive(Eq)]
    FilesConfig in "files." {
        /// Memory budget for file uploads to the bucket. Each part in flight takes 5MiB; further
        /// uploads wait. The cache of small files takes a quarter as much again
        #[arg(
            value_name = "SIZE",
            default_value = format_size(WorkerConfig::default().file_memory as u64),
            value_parser = units::budget()
        )]
        pub upload_memory: u64,

        /// Maximum total size of the files in one space. Files over the quota are not fetched until
        /// they fit [default: unlimited]
        #[arg(value_name = "SIZE", value_parser = units::budget())]
        pub quota_per_space: Option<u64>,
    }
}

impl FilesConfig {
    /// The size of the in-memory cache of small files.
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.upload_memory / 4
    }
}
