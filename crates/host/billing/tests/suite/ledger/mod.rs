//! Integration tests of balances and ledgers.

mod balance;
mod entries;
mod model;
mod prices;
mod upstream;

const DAY: u64 = 86_400;

/// Day 0 of every scenario.
const START: u64 = 1_790_000_000;
