//! Replays an access history test case, so that the result can be compared with another
//! implementation's: `cargo run -p minca-access --example replay FILE`.

mod command;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let result = command::run(&command::ReplayArgs::parse()).map_err(io::Error::other);
    match result.and_then(|text| io::stdout().write_all(text.as_bytes())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "replay: {error}");
            ExitCode::FAILURE
        }
    }
}
