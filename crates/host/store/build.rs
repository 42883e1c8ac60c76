//! Rebuilds the crate when a migration is added.
#![allow(
    clippy::print_stdout,
    reason = "build scripts instruct Cargo on stdout"
)]

fn main() {
    println!("cargo::rerun-if-changed=../../../migrations");
}
