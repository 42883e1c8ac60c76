//! What `holdfast explain` tells, on small histories.

mod bundles;
mod changes;
mod records;
mod story;
