//! Part 08 of the protocol: what a host decides about subscriptions, and what it carries for them.
//!
//! Everything here is a function of what was asked and what is known. It does no I/O, reads no clock
//! and draws no random number; what keeps the rows, takes the calls and serves the spaces is around it:
//!
//! - A [`call`] is read off its path, a [`request`] is checked, and [`replay`] says whether it is to
//!   be done.
//! - [`own`] takes the pass of a space that pays for itself.
//! - [`attach`] takes a carry space for a [`subscription`]; the [`carry_space`] reader made by it reads
//!   the records in it: each [`pass`].
//! - [`room`] says which of the spaces passed are carried; [`reasons`] why a space is served, and how
//!   long it is kept after.
//! - The [`sweep`] ends what nobody pays for.
//! - A [`status`] says how a subscription stands, a [`document`] keeps it in the bucket.
//!
//! Money (08 §18 to §20) isn't here yet: nothing but [`Subscription::pay_until`] moves a date, and a
//! space that pays for itself has no fund.
//!
//! [`Subscription::pay_until`]: subscription::Subscription::pay_until

pub mod attach;
pub mod call;
pub mod carry_space;
pub mod description;
pub mod device;
pub mod document;
pub mod names;
mod ordered;
pub mod own;
pub mod pass;
pub mod policy;
pub mod reasons;
pub mod replay;
pub mod request;
pub mod room;
pub mod status;
pub mod subscription;
pub mod sweep;
