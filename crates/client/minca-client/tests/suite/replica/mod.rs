//! Tests of replicas that sync in memory, without a host.

mod access_changes;
mod access_vectors;
mod confirmations;
mod edits;
mod gatekeeping;
mod key_rotation;
mod profiles;
mod reader_checks;
mod validation;
