//! Depends on every library that the workspace uses, with every feature that a crate enables.
//!
//! Cargo compiles a library once for each set of features, and derives that set from the packages
//! that a command selects. Every crate has this one as a dev-dependency, so `cargo test -p engine`
//! reuses the libraries that `./test` compiled. A release build ignores dev-dependencies.
//!
//! The script `generate` in this folder writes the manifest.
