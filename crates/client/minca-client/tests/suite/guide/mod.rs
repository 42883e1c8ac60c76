//! The code of docs/build/guide.md. Each of its Rust blocks is an excerpt of a module here, which
//! compiles and runs it. The tutorial's code is an example program, and has its own test.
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
fn every_rust_block_is_in_a_module() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let modules: Vec<String> = include_str!("mod.rs")
        .lines()
        .filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'))
        .map(|name| package.join(format!("tests/suite/guide/{name}.rs")))
        .map(|path| without_whitespace(&fs::read_to_string(path).unwrap()))
        .collect();

    for page in testkit::files_below(&package.join("../../../docs/build")) {
        let name = page.file_stem().unwrap().to_str().unwrap();
        if name == "tutorial" {
            continue;
        }
        for rest in fs::read_to_string(&page).unwrap().split("```rust").skip(1) {
            let (block, _) = rest.split_once("```").unwrap();
            let code = without_whitespace(block);
            assert!(
                modules.iter().any(|module| module.contains(&code)),
                "no module in guide/ has this block of {name}.md:{block}"
            );
        }
    }
}
