//! The API that the crate's root exports to apps.

use std::error::Error;

use minca_client::folder::entry::{Purpose, SpaceEntry};
use minca_client::hosts::account_spaces;
use minca_client::{
    Account, DataFolder, Member, MemberError, MemberFolder, Replica, SystemRandomness, Visibility,
    error, files,
};

#[test]
fn a_reopened_member_lists_its_spaces_without_the_registry() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let state = directory.path().join("state");
    let account = Account::new(&mut SystemRandomness).unwrap();
    let folder = DataFolder::new(&data, &state).unwrap();
    let mut member = Member::new(folder.create("Alice", account, None).unwrap());
    let notes = member.found("Notes", Visibility::Private).unwrap();
    let registry = account_spaces::registry(member.folder().account()).unwrap();
    let mut entry = SpaceEntry::new(registry, Vec::new());
    entry.purpose = Purpose::Registry;
    member.folder().add_space(&entry).unwrap();
    drop(member);

    let member = Member::new(MemberFolder::open(&data, &state, None).unwrap());
    let spaces = member.spaces().unwrap();
    let listed: Vec<_> = spaces
        .iter()
        .map(|space| (space.id(), space.name()))
        .collect();
    assert_eq!(listed, [(notes, "Notes".into())]);
}

/// The compiler checks these bounds, which `tokio::spawn` and boxed errors need.
const _: () = {
    const fn is_send<T: Send>() {}
    const fn is_error<T: Error + Send + Sync + 'static>() {}
    is_send::<Member>();
    is_send::<Replica>();
    // `MemberError` contains most of the other errors.
    is_error::<MemberError>();
    is_error::<error::RecoveryCodeError>();
    is_error::<files::OpenError>();
    is_error::<files::WriteFileError>();
};
