//! A device trusts the verdicts that this release has saved, and judges again after an upgrade.

use clock::UnixTime;
use minca_client::advanced::replica::{Keep, Reduction};
use minca_record::content_id::ContentId;
use minca_record::hash::sha256_of_parts;
use rusqlite::Connection;

use crate::support::folders::{SharedFolder, notes, write_note};

const THIS_RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Opens the database of the client `a`, which must be closed.
fn database(shared: &SharedFolder) -> Connection {
    let folder = shared.open("a");
    Connection::open(folder.state_path().unwrap().join("database/store.sqlite")).unwrap()
}

fn execute(shared: &SharedFolder, statement: &str) {
    assert!(database(shared).execute(statement, []).unwrap() > 0);
}

/// Makes `task` count as done under the conditions that `inputs` describes.
fn set_conditions(shared: &SharedFolder, task: &str, inputs: &str) {
    let digest = ContentId::of(inputs.as_bytes());
    let rule = if task == "records" {
        "latest twin, "
    } else {
        ""
    };
    let statement =
        format!("UPDATE watermarks SET conditions = '{rule}{digest}' WHERE task = '{task}'");
    execute(shared, &statement);
}

#[test]
fn records_that_an_earlier_release_hid_are_judged_again() {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("a");
    write_note(&mut replica, "one");
    assert_eq!(notes(&replica), ["one"]);
    // The space has no reduction, and no overruled change.
    let overruled = ContentId::of(b"");
    let key = replica.space().space_keys().next().unwrap().key_id();
    drop(replica);
    execute(&shared, "DELETE FROM records");

    let notes_after = |release: &str| {
        set_conditions(&shared, "records", &format!("{release}  {overruled} {key}"));
        notes(&shared.replica("a"))
    };
    assert!(notes_after(THIS_RELEASE).is_empty());
    assert_eq!(notes_after("0.4.0"), ["one"]);
}

#[test]
fn withdrawn_writes_that_an_earlier_release_missed_become_lost_edits() {
    let shared = SharedFolder::new();
    let mut writer = shared.replica("a");
    write_note(&mut writer, "withdrawn");
    let revocation = Reduction::Revoke(writer.device().did());
    drop(writer);
    let mut revoker = shared.replica("b");
    let mut reductions = revoker.reductions();
    let written = reductions.write(&revocation, Keep::Nothing, UnixTime::now());
    written.unwrap();
    let id = revoker.gatekeeper().history().reductions()[0];
    drop(revoker);

    let lost_edits = || shared.handle("a").lost_edits().unwrap().len();
    assert_eq!(lost_edits(), 1);
    execute(&shared, "DELETE FROM lost_edits");
    assert_eq!(lost_edits(), 0);

    // Stored conditions may name no release.
    let digest = ContentId::from_digest(sha256_of_parts(&[id.digest().as_slice()]));
    let inputs = format!("{} {digest}", shared.account.did());
    set_conditions(&shared, "withdrawn writes", &inputs);
    assert_eq!(lost_edits(), 1);
}

#[test]
fn a_segment_that_an_earlier_release_refused_is_read_again() {
    let shared = SharedFolder::new();
    write_note(&mut shared.replica("b"), "one");
    let changes = shared.replica("a").gatekeeper().history().len();

    let has_read_again = |release: &str| {
        let refusal = format!("status = 'partly refused', status_value = {changes}");
        let statement = format!("UPDATE segments SET {refusal}, client_version = '{release}'");
        execute(&shared, &statement);
        drop(shared.replica("a"));
        let query = "SELECT count(*) = 0 FROM segments WHERE status != 'stored'";
        database(&shared).query_row(query, [], |row| row.get::<_, bool>(0))
    };
    assert_eq!(has_read_again(THIS_RELEASE), Ok(false));
    assert_eq!(has_read_again("0.4.0"), Ok(true));
}
