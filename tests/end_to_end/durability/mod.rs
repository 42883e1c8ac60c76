//! Acknowledged data survives crashes, outages, rollbacks and the loss of the database.

pub mod database_restore;
pub mod deletion;
pub mod kills;
pub mod outages;
pub mod ownership;
pub mod rollback;
pub mod segments;
