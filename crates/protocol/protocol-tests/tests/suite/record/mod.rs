//! Tests of `minca-record`: protocol vectors, differential tests and property tests.

mod constitutions;
mod definitions;
mod formats;
mod identity_sections;
mod json;
mod judged;
mod keys;
mod member_order;
mod notes;
mod placement;
mod policies;
mod record_sections;
mod rules;
mod sealed_files;
mod sealing;
mod shape_limits;
mod signatures;
mod support;
mod upstream;
mod urls;
mod version_properties;
mod versions;
