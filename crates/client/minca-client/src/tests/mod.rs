//! Tests of whole clients that need the crate's private items.

mod access_model;
mod verdicts;
