//! What subscriptions ask for is held and served, and what they ask for no more isn't.

mod carrier;
mod holding;
mod narrowing;
mod passes;
