//! Tests of profiles (03 §11).

use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::files_entry;
use minca_client::{Visibility, Write, access};
use minca_record::derive::contact_key;
use minca_record::json::{Object, Value};

use crate::support::replicas::{
    account, account_did, account_id, apply_change, at, founder_and_editor, sync_pair,
};

fn names(replica: &Replica) -> Vec<String> {
    let profiles = replica.profiles().into_values();
    profiles.map(|profile| profile.name).collect()
}

#[test]
fn only_an_accounts_own_standing_version_is_its_profile() {
    let [mut founder, mut editor] = founder_and_editor(Visibility::Private);
    let key = founder.set_profile("Ada", at(20)).unwrap().key().to_owned();
    sync_pair(&mut founder, &mut editor);
    let forged = Object::from([("name", "Forged"), ("avatar", "forged")]);
    let forged = Write::new("sys.profile", Some(key.clone()), Some(forged.into()));
    assert_eq!(apply_change(&mut editor, forged).seq(), 1);
    sync_pair(&mut founder, &mut editor);
    for replica in [&founder, &editor] {
        assert_eq!(names(replica), ["Ada"]);
        let published = replica.profiles()[&account_did(&founder)].contact_key;
        assert_eq!(published, Some(contact_key(account(1).seed()).public()));
    }
    let renamed = founder.set_profile("Ada L.", at(21)).unwrap();
    assert!(
        !founder
            .space()
            .open(&renamed)
            .as_object()
            .unwrap()
            .contains("avatar")
    );

    editor.set_profile("Bo", at(22)).unwrap();
    sync_pair(&mut founder, &mut editor);
    assert_eq!(names(&founder).len(), 2);
    apply_change(
        &mut founder,
        access::remove(&account_id(&editor), Object::new()),
    );
    assert_eq!(names(&founder), ["Ada L."]);
}

#[test]
fn a_records_author_is_the_account_that_wrote_its_current_version() {
    let [mut founder, mut editor] = founder_and_editor(Visibility::Private);
    let created = founder.create("app.note", "first".into(), at(20)).unwrap();
    let key = created.key();
    sync_pair(&mut founder, &mut editor);
    assert_eq!(editor.record(key).unwrap().author, account_did(&founder));

    editor.edit(key, Value::from("second"), at(21)).unwrap();
    sync_pair(&mut founder, &mut editor);
    assert_eq!(founder.record(key).unwrap().author, account_did(&editor));
}

#[test]
fn renaming_keeps_the_avatar_and_its_file() {
    let [mut founder, _] = founder_and_editor(Visibility::Private);
    let key = founder.set_profile("Ada", at(20)).unwrap().key().to_owned();
    let avatar = founder.files_mut().add_file(&mut &b"picture"[..]).unwrap();
    let body = Object::from([
        ("name", Value::from("Ada")),
        ("avatar", avatar.to_body_json()),
    ]);
    let write = Write {
        files: vec![files_entry(&avatar.reference)],
        ..Write::new("sys.profile", Some(key), Some(body.into()))
    };
    apply_change(&mut founder, write);
    let renamed = founder.set_profile("Ada L.", at(21)).unwrap();
    assert_eq!(names(&founder), ["Ada L."]);
    let attached = founder.files().attached_files(&renamed.id());
    assert_eq!(attached.len(), 1);
    assert_eq!(attached[0].to_body_json(), avatar.to_body_json());
}
