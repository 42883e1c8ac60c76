//! Writes `link`'s gRPC code from its schema. With `--check`, fails if the committed code is out of
//! date.

use std::path::Path;
use std::{env, fs};

use anyhow::{Result, ensure};

const COMMAND: &str = "cargo run --manifest-path crates/host/link/generator/Cargo.toml";

fn main() -> Result<()> {
    let link = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folder = tempfile::tempdir()?;
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .out_dir(folder.path())
        .compile_fds(protox::compile(["link.proto"], [link.join("proto")])?)?;
    let code = fs::read_to_string(folder.path().join("holdfast.link.rs"))?;
    let expected =
        format!("//! Generated from `proto/link.proto`. To update:\n//! `{COMMAND}`\n\n{code}");

    let path = link.join("src/generated.rs");
    if env::args().any(|argument| argument == "--check") {
        ensure!(
            fs::read_to_string(path)? == expected,
            "link/src/generated.rs is out of date: run {COMMAND}"
        );
    } else {
        fs::write(path, expected)?;
    }
    Ok(())
}
