//! Integration tests of `engine`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod access;
mod attacks;
mod ceiling;
mod changing_access;
mod confirmation;
mod convergence;
mod cpu_limits;
mod credit;
mod downloads;
mod fairness;
mod files;
mod files_served;
mod first_download;
mod full_disk;
mod group_downloads;
mod hellos;
mod host_sync;
mod ingest;
mod ingest_policy;
mod initiating;
mod judged;
mod limits;
mod many_collections;
mod memory;
mod moves;
mod partial_copies;
mod presence;
mod real_versions;
mod reconciling;
mod rejected;
mod replication;
mod restoring;
mod send_window;
mod shallow;
mod support;
mod sync_versions;
mod unstored_writes;
mod upstream_wire;
mod validation;
mod waiting;
