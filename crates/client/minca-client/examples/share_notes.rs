//! Two accounts share a private space through a host, and one recovers it on a new device.
//!
//! Start `holdfast serve`, then run `cargo run -p minca-client --example share_notes [HOST_URL]`.

use std::path::Path;

use anyhow::{Result, ensure};
use minca_client::{
    Account, DEFAULT_LINK_LIFETIME, DataFolder, HostInfo, Member, SyncOutcome, SystemRandomness,
    UnixTime, Visibility, cutoff,
};

#[tokio::main]
#[expect(clippy::print_stdout, reason = "this is a program")]
async fn main() -> Result<()> {
    let url = std::env::args().nth(1);
    let count = Box::pin(share_notes(
        url.as_deref().unwrap_or("http://127.0.0.1:4440"),
    ))
    .await?;
    println!("Recovered {count} notes");
    Ok(())
}

/// Returns the number of notes that the new device finds.
pub(crate) async fn share_notes(url: &str) -> Result<usize> {
    let directory = tempfile::tempdir()?;
    let device = |name: &str, account| new_device(&directory.path().join(name), account);
    let host = HostInfo::fetch(url).await?;

    // Alice creates a space, subscribes, and shares a link that works while she is offline.
    let mut alice = device("alice", Account::new(&mut SystemRandomness)?)?;
    let space = alice.found("Notes", Visibility::Private)?;
    check(alice.subscribe(&host).await?)?;
    let link = alice
        .invite_link(space, Some("editor"), DEFAULT_LINK_LIFETIME)
        .await?;

    // Bob needs no subscription of his own.
    let mut bob = device("bob", Account::new(&mut SystemRandomness)?)?;
    bob.join(&link.text).await?;
    bob.replica(space)?
        .create("app.note", "from Bob".into(), UnixTime::now())?;
    check(bob.sync_all().await?)?;

    // Removing Bob changes the space's key.
    check(alice.sync_all().await?)?;
    let mut notes = alice.replica(space)?;
    let guest = bob.folder().account().did();
    let cutoff = cutoff::for_account(&notes, &guest);
    notes.remove_member(&guest, cutoff, UnixTime::now())?;
    notes.create("app.note", "not for Bob".into(), UnixTime::now())?;
    drop(notes);
    check(alice.sync_all().await?)?;
    ensure!(
        check(bob.sync_all().await?).is_err(),
        "the host still serves Bob"
    );

    // The recovery code and the host's address are enough for a new device.
    let code = alice.folder().account().recovery_code();
    let mut replacement = device("replacement", Account::from_recovery_code(&code)?)?;
    check(replacement.recover(&host).await?)?;
    Ok(replacement.replica(space)?.records(Some("app.note")).len())
}

fn new_device(directory: &Path, account: Account) -> Result<Member> {
    let data = DataFolder::new(&directory.join("data"), &directory.join("state"))?;
    Ok(Member::new(data.create("Example", account, None)?))
}

/// Fails if the sync failed for any space or host.
fn check(outcomes: Vec<SyncOutcome>) -> Result<()> {
    for outcome in outcomes {
        outcome.result?;
    }
    Ok(())
}
