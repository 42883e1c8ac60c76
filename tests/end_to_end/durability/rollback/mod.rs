//! The database goes back in time.

mod running;
mod stopped;

const ROLLBACKS: &str = "minca_host_database_rollbacks_total";
