//! Tests of replicas that sync in memory, without a host.

mod access_changes;
mod gatekeeping;
