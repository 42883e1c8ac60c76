//! The table `[files]`: budgets and quotas for file attachments (05 §16.6).

use std::path::{Path, PathBuf};

use units::format_size;
use worker::WorkerConfig;

use super::Config;
use crate::storage::data_folder::{check_writable, nearest_existing};

/// The system's folder for large temporary files. `/tmp` is often in memory, or a small volume.
const TEMPORARY_FOLDER: &str = "/var/tmp";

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
        /// use memory while that disk is full or fails [default: the data folder, or /var/tmp if
        /// that is unused; none on tmpfs]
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
            let folder = if self.is_stateless() {
                let temporary = Path::new(TEMPORARY_FOLDER);
                (temporary.is_dir() && check_writable(temporary).is_ok()).then_some(temporary)?
            } else {
                &self.data
            };
            (!durable_fs::is_in_memory(nearest_existing(folder))).then(|| folder.to_owned())
        })
    }
}

fn default_download_memory() -> u64 {
    let defaults = WorkerConfig::default();
    (defaults.download_memory + defaults.file_cache_bytes) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_a_data_folder_spools_to_the_systems_disk_unless_told_otherwise() {
        let mut config = Config::default();
        config.store.url_file = Some("store-url".into());
        config.bucket.url = Some("s3://bucket".to_owned());
        config.host_key = Some("host.key".into());
        assert!(config.is_stateless());

        let temporary = Path::new("/var/tmp");
        let is_usable =
            tempfile::tempfile_in(temporary).is_ok() && !durable_fs::is_in_memory(temporary);
        assert_eq!(config.worker().spool(), is_usable.then_some(temporary));

        config.files.spool_folder = Some("/spool".into());
        assert_eq!(config.worker().spool(), Some(Path::new("/spool")));
    }
}
