//! Acknowledged data survives crashes, outages, rollbacks and the loss of the database.

mod copied_bucket;
mod database_restore;
mod deletion;

mod kills;
mod outages;
mod ownership;
mod provider_faults;
mod released_data;
mod repair;
mod rollback;
mod segments;
mod single_host;
mod sqlite_disk;
