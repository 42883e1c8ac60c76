//! The command line of the `holdfast` binary, and the operator's commands.
//!
//! - `cli`: parses the command line and dispatches.
//! - [`commands`]: one module per subcommand, with its arguments and output.
//! - [`admin_client`]: calls the admin API of a running host.
//!
//! The host process itself is in the `server` crate. `explain` has its own crate, and the commands
//! that act as a device are in `client-cli`.

pub mod admin_client;
mod cli;
pub mod commands;

pub use cli::main;

/// What the tests in `tests/suite/units` need beyond the public items.
#[doc(hidden)]
pub mod internals {
    pub use crate::cli::{command, parse};
    pub use crate::commands::admin::render::Render;
    pub use crate::commands::doctor::database::{PARTITION_WARNING_BYTES, check_ages, check_size};
    pub use crate::commands::verify::spaces::{CONCURRENT_SPACES, SpaceVerifier};
}
