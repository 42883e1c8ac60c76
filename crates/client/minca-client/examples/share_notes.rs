//! Two accounts share a private space through a host, and one recovers it on a new device.
//!
//! Start `holdfast serve`, then run `cargo run -p minca-client --example share_notes [HOST_URL]`.

use std::path::Path;

use anyhow::{Result, ensure};
use minca_client::{
    Account, Client, DEFAULT_LINK_LIFETIME, DataFolder, HostInfo, ReduceOptions, SystemRandomness,
    Visibility,
};
use serde::{Deserialize, Serialize};

const NOTES: &str = "app.note";

#[derive(Serialize, Deserialize)]
struct Note {
    text: String,
}

fn note(text: &str) -> Note {
    Note { text: text.into() }
}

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
    let alice = device("alice", Account::new(&mut SystemRandomness)?)?;
    let notes = alice.found("Notes", Visibility::Private)?;
    alice.hosts().subscribe(&host).await?;
    let link = notes
        .members()
        .invite_link(Some("editor"), DEFAULT_LINK_LIFETIME)
        .await?;

    // Bob needs no subscription of his own.
    let bob = device("bob", Account::new(&mut SystemRandomness)?)?;
    let bobs_notes = bob.join(&link.text).await?;
    bobs_notes.collection(NOTES).create(&note("from Bob"))?;
    bobs_notes.until_synced().await?;

    // Removing Bob first fetches his note, and then changes the space's key.
    let guest = bob.account().did();
    notes
        .members()
        .remove(&guest, ReduceOptions::default())
        .await?;
    notes.collection(NOTES).create(&note("not for Bob"))?;
    notes.until_synced().await?;
    ensure!(
        bobs_notes.until_synced().await.is_err(),
        "the host still serves Bob"
    );

    // The recovery code and the host's address are enough for a new device.
    let code = alice.account().recovery_code();
    let replacement = device("replacement", Account::from_recovery_code(&code)?)?;
    replacement.hosts().recover(&host).await?;
    let recovered = replacement.space(notes.id())?.collection::<Note>(NOTES);
    Ok(recovered.query().fetch()?.items.len())
}

fn new_device(directory: &Path, account: Account) -> Result<Client> {
    let data = DataFolder::new(&directory.join("data"), &directory.join("state"))?;
    Ok(Client::new(data.create("Example", account, None)?))
}
