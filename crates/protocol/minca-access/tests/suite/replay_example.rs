//! Tests of the `replay` example on the committed test vectors and on invalid input.

#[path = "../../examples/replay/command.rs"]
mod command;

use std::assert_matches;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use command::{ReplayArgs, ReplayError, check, replay, run};
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::signing::SigningKey;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/data/vectors/access")
}

fn cases() -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder()).unwrap();
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "json")
    });
    paths.sort();
    paths
}

fn sample_case() -> Object {
    let bytes = std::fs::read(&cases()[0]).unwrap();
    from_slice(&bytes, MAX_MESSAGE_DEPTH)
        .unwrap()
        .into_object()
        .unwrap()
}

fn args(case: &Path) -> ReplayArgs {
    ReplayArgs {
        case: case.to_owned(),
        compact: true,
        check: false,
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn every_committed_case_produces_its_expected_result() {
    let cases = cases();
    assert_eq!(cases.len(), 60);
    for path in cases {
        let bytes = std::fs::read(&path).unwrap();
        check(&bytes).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

#[test]
fn the_output_is_valid_as_the_cases_expectation() {
    for path in cases().iter().take(5) {
        let printed = run(&args(path)).unwrap();
        assert_eq!(printed.lines().count(), 1);
        let pretty = ReplayArgs {
            compact: false,
            ..args(path)
        };
        let pretty = run(&pretty).unwrap();
        assert!(pretty.lines().count() > 20);
        let printed = from_slice(printed.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        assert_eq!(
            from_slice(pretty.as_bytes(), MAX_MESSAGE_DEPTH).unwrap(),
            printed
        );
        let case = std::fs::read(path).unwrap();
        let mut case = from_slice(&case, MAX_MESSAGE_DEPTH)
            .unwrap()
            .into_object()
            .unwrap();
        case.insert("expect", printed);
        check(&case.canonical()).unwrap();
    }
}

#[test]
fn a_failed_check_lists_the_differences() {
    let mut case = sample_case();
    let mut expect = case.get("expect").unwrap().as_object().unwrap().clone();
    expect.insert("heads", Vec::<Value>::new());
    case.insert("expect", expect);
    let error = check(&case.canonical()).unwrap_err();
    assert_matches!(&error, ReplayError::Differs(differences) if differences.len() == 1);
    assert!(error.to_string().contains("/heads: expected [], got [\"b"));
    case.remove("expect");
    let error = check(&case.canonical()).unwrap_err();
    assert_matches!(error, ReplayError::NoExpectation);
}

#[test]
fn an_invalid_case_is_rejected_with_the_error_location() {
    let error = |bytes: &[u8]| replay(bytes).unwrap_err().to_string();
    assert!(error(b"{\"format\"").contains("at byte 9"));
    assert!(error(&[b'['; 1_000_000]).contains("deeper than 128"));
    assert!(error(b"[]").contains("the case: expected an object"));
    let mut case = sample_case();
    let mut event = Object::from([("kind", "assign")]);
    event.insert("root", SigningKey::from_uniform(&[1; 48]).did().to_string());
    case.insert("events", vec![Value::from(event)]);
    let message = error(&case.canonical());
    assert_eq!(message, "events[0].did: expected a string, found nothing");
}

/// Builds a case in which two founders assign and unassign a role for 100 accounts, sometimes
/// concurrently.
fn long_case(events: usize) -> Object {
    let did = |number: usize| {
        let mut seed = [7; 48];
        seed[..8].copy_from_slice(&(number as u64).to_be_bytes());
        SigningKey::from_uniform(&seed).did().to_string()
    };
    let accounts: Vec<String> = (0..102).map(did).collect();

    let mut case = sample_case();
    let constitution = case.get("constitution").unwrap().as_object().unwrap();
    let mut constitution = constitution.clone();
    let founders = vec![Value::from(&*accounts[0]), Value::from(&*accounts[1])];
    constitution.insert("top", Object::from([("founders", founders)]));
    constitution.remove("assigned");
    let space = ContentId::of(&constitution.canonical()).to_string();
    case.insert("constitution", constitution);

    let id = |number: usize| ContentId::of(&number.to_be_bytes()).to_string();
    let written = (0..events).map(|number| {
        let member = &accounts[2 + number % 100];
        let root = &accounts[number % 2];
        let seen = match number {
            0 => space.clone(),
            _ => id(number - 1 - usize::from(number > 10 && number % 7 == 0)),
        };
        let key = minca_access::record_keys::assign(&(&**member).into(), &"member".into());
        Value::from(Object::from([
            ("id", Value::from(id(number))),
            ("key", key.into()),
            ("root", (&**root).into()),
            ("author", (&**root).into()),
            ("seen", vec![Value::from(seen)].into()),
            ("cutoff", Object::new().into()),
            ("n", (number as u64).into()),
            ("kind", "assign".into()),
            ("did", (&**member).into()),
            ("role", "member".into()),
            ("assigned", (number / 100 % 2 == 0).into()),
        ]))
    });

    let written: Vec<Value> = written.collect();
    case.insert("events", written);
    case.insert("probes", Vec::<Value>::new());
    case.insert("space", space);
    case.remove("expect");
    case
}

#[test]
#[ignore = "slow: ./test core"]
fn a_case_of_ten_thousand_events_is_replayed() {
    let outcome = replay(&long_case(10_000).canonical()).unwrap();
    let status = outcome.get("status").and_then(Value::as_object).unwrap();
    assert_eq!(status.len(), 10_000);
}

/// `cargo test` builds the example, unless it is told to build only some targets.
fn program(arguments: &[&str]) -> Command {
    let mut program = Command::new(testkit::example::binary("replay"));
    program.args(arguments);
    program
}

#[test]
fn the_program_replays_checks_and_reads_standard_input() {
    let path = &cases()[0];
    let output = program(&[path.to_str().unwrap(), "--compact"])
        .output()
        .unwrap();
    assert!(output.status.success());
    assert_eq!(output.stdout, run(&args(path)).unwrap().into_bytes());

    let output = program(&[path.to_str().unwrap(), "--check"])
        .output()
        .unwrap();
    assert!(output.status.success() && output.stdout.is_empty());

    let mut case = sample_case();
    case.insert("expect", Object::new());
    let mut child = program(&["-", "--check"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(&case.canonical())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("/status: expected nothing"), "{stderr}");

    let missing = program(&["/nowhere/at/all.json"]).output().unwrap();
    assert!(!missing.status.success() && !missing.stderr.is_empty());
}

#[test]
fn errors_name_the_case_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("none.json");
    let missing = run(&args(&path)).unwrap_err().to_string();
    assert!(missing.starts_with(&format!("{}: cannot read the case", path.display())));
    std::fs::write(&path, "{}").unwrap();
    let message = run(&args(&path)).unwrap_err().to_string();
    let expected = "format: expected \"minca-access-case/1\", found nothing";
    assert_eq!(message, format!("{}: {expected}", path.display()));
}
