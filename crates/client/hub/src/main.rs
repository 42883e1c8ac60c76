//! The `hub` binary.

use std::process::ExitCode;

use clap::Parser;
use hub::commands::{Cli, run};

/// hub uses mimalloc for speed, because opening a large repository makes several small allocations
/// per file, and mimalloc handles those faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    run(&Cli::parse())
}
