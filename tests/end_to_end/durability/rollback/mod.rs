//! Recovery after the database is rolled back to an earlier state.

mod running;
mod stopped;

const ROLLBACKS: &str = "minca_host_database_rollbacks_total";
