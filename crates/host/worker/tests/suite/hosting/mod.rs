//! A space is hosted and served only while a subscription references it.

mod control;
mod crowd;
pub(crate) mod fixture;
mod isolation;
mod limits;
mod passes;
mod state;
mod strip;
mod suspensions;
mod users;
