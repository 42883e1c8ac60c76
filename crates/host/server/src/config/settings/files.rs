//! The table `[files]`: budgets and quotas for file attachments (05 §16.6).

use std::path::PathBuf;

use units::format_size;
use worker::WorkerConfig;

use super::Config;
use crate::storage::data_folder::nearest_existing;

table! {
    /// Budgets and quotas for files.
    #[derive(Eq)]
    FilesConfig in "files." {
        /// Memory budget for file uploads to the bucket. Without a spool, each device that uploads
        /// a large file takes 5MiB, and further uploads wait. An eighth is kept for files of up to
        /// 256KiB. The cache of small files takes at most a quarter as much again
        #[arg(
            value_name = "SIZE",
            default_value = format_size(WorkerConfig::default().file_memory as u64),
            value_parser = units::budget()
        )]
        pub upload_memory: u64,

        /// Existing folder on a disk, in which uploads wait until a part of 5MiB is complete. They
        /// use memory while that disk is full or fails [default: the data folder, unless it is
        /// unused or on tmpfs]
        #[arg(value_name = "FOLDER")]
        pub spool_folder: Option<PathBuf>,

        /// Maximum size of the spool. Each device that uploads a large file takes 5MiB, and further
        /// uploads wait. The spool also leaves 15% of its disk free. A size below
        /// `files.upload-memory` turns it off
        #[arg(
            value_name = "SIZE",
            default_value = format_size(WorkerConfig::default().spool_bytes as u64),
            value_parser = units::any_size()
        )]
        pub spool_size: u64,

        /// Maximum total size of the files in one space. Files over the quota are not fetched until
        /// they fit [default: unlimited]
        #[arg(value_name = "SIZE", value_parser = units::budget())]
        pub quota_per_space: Option<u64>,
    }
    derived {
        /// The bytes of memory for downloads, including the cache of small files. It follows the
        /// memory limit, and is no setting.
        download_memory: u64 = default_download_memory(),
    }
}

impl FilesConfig {
    /// The size of the in-memory cache of small files.
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.download_memory.min(self.upload_memory) / 4
    }
}

impl Config {
    /// The folder of the spool, if there is one.
    pub(crate) fn spool_folder(&self) -> Option<PathBuf> {
        self.files.spool_folder.clone().or_else(|| {
            let has_disk =
                !self.is_stateless() && !durable_fs::is_in_memory(nearest_existing(&self.data));
            has_disk.then(|| self.data.clone())
        })
    }
}

fn default_download_memory() -> u64 {
    let defaults = WorkerConfig::default();
    (defaults.download_memory + defaults.file_cache_bytes) as u64
}
