//! A space is hosted and served only while a subscription references it.

mod carrier;
mod control;
mod holding;
mod narrowing;
mod passes;
