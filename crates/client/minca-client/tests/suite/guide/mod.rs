//! The code of the guide in docs/build. Each Rust block of `NAME.md` is an excerpt of the module
//! `NAME` here, which compiles and runs it. The tutorial's code is an example program, and has its
//! own test.
#![allow(clippy::print_stderr, reason = "the code of an app")]

mod concepts;
mod conflicts;
mod files;
mod members;
mod records;
mod recovery;
mod testing;

use std::fs;
use std::path::Path;

/// Ignores indentation and line breaks, so that a block can be a part of a function.
fn without_whitespace(code: &str) -> String {
    code.split_whitespace().collect()
}

#[test]
fn every_rust_block_is_in_its_pages_module() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let modules = package.join("tests/suite/guide");
    for page in testkit::files_below(&package.join("../../../docs/build")) {
        let name = page.file_stem().unwrap().to_str().unwrap();
        if name == "tutorial" {
            continue;
        }
        for rest in fs::read_to_string(&page).unwrap().split("```rust").skip(1) {
            let (block, _) = rest.split_once("```").unwrap();
            let is_declared = include_str!("mod.rs").contains(&format!("\nmod {name};"));
            assert!(is_declared, "{name}.md needs the module guide::{name}");
            let module = fs::read_to_string(modules.join(format!("{name}.rs"))).unwrap();
            assert!(
                without_whitespace(&module).contains(&without_whitespace(block)),
                "guide/{name}.rs lacks this block of {name}.md:{block}"
            );
        }
    }
}
