//! The `hub` binary.

use std::process::ExitCode;

use clap::Parser;
use hub::commands::{Cli, run};

fn main() -> ExitCode {
    run(&Cli::parse())
}
