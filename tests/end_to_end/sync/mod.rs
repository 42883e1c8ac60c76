//! Admission and record sync between devices and one host.

mod admission;
mod confidentiality;
mod downloads;
mod first_download;
mod long_histories;
mod many_collections;
mod membership;
mod offline;
mod random_devices;
mod shallow;
mod slow_links;
mod small_files;
mod streaming;
mod version_limits;
mod watch;
