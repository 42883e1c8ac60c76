//! Tests of `holdfast explain` on small histories.

mod bundles;
mod changes;
mod records;
mod scenario;
