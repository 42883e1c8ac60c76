//! Checks the committed gRPC code against the schema. It is committed so that a release build
//! need not compile the generator.

use std::fs;

const GENERATED: &str = "src/generated.rs";

const HEADER: &str = "\
//! Generated from `proto/link.proto`. To update:
//! `UPDATE_REFERENCE=1 cargo test the_generated_code_is_current`

";

#[test]
fn the_generated_code_is_current() {
    let folder = tempfile::tempdir().unwrap();
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .out_dir(folder.path())
        .compile_fds(protox::compile(["link.proto"], ["proto"]).unwrap())
        .unwrap();
    let code = fs::read_to_string(folder.path().join("holdfast.link.rs")).unwrap();
    let expected = format!("{HEADER}{code}");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(GENERATED, &expected).unwrap();
    }
    assert!(
        fs::read_to_string(GENERATED).unwrap() == expected,
        "{GENERATED} is stale: run this test with UPDATE_REFERENCE=1"
    );
}
