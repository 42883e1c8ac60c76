//! End-to-end tests of the `hub` binary against a `holdfast` process.

mod confidentiality;
mod crashes;
mod fixture;
mod full_disk;
mod hostile;
mod members;
mod replay;
mod sync;
