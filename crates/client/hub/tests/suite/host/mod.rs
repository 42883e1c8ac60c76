//! End-to-end tests of the `hub` binary against a `holdfast` process.

mod completeness;
mod confidentiality;
mod contents;
mod crashes;
mod drives;
mod exclusions;
mod fixture;
mod full_disk;
mod hostile;
mod members;
mod mirrors;
mod own_copy;
mod protocol_limits;
mod prune;
mod prune_safety;
mod random;
mod redials;
mod replay;
mod setup;
mod small_files;
#[cfg(target_os = "linux")]
mod ssh;
mod sync;
