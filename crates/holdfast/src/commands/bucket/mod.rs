//! `holdfast bucket`: checks the bucket, and pauses or resumes its maintenance.

pub mod check;
pub mod pause;
