//! Helpers for tests of in-memory clients.

use minca_client::json::{Object, Value};
use minca_client::{Client, DEFAULT_LINK_LIFETIME, SpaceHandle, Visibility};

pub(crate) const NOTES: &str = "app.note";

pub(crate) fn note(text: &str) -> Value {
    Object::from([("text", text)]).into()
}

/// Creates a note, syncs, and returns the note's key.
pub(crate) async fn publish(space: &SpaceHandle, text: &str) -> String {
    let version = space.create(NOTES, note(text)).unwrap();
    space.until_synced().await.unwrap();
    version.key().to_owned()
}

/// The sorted texts of the notes, which must all be readable.
pub(crate) fn texts(space: &SpaceHandle) -> Vec<String> {
    let mut texts = Vec::new();
    for record in space.records(NOTES).unwrap() {
        let body = record.body.as_object().unwrap();
        texts.push(body.str_member("text").unwrap().to_owned());
    }
    texts.sort();
    texts
}

/// A new account with a private space.
pub(crate) fn founder() -> (Client, SpaceHandle) {
    let client = Client::in_memory().unwrap();
    let space = client.found("Notes", Visibility::Private).unwrap();
    (client, space)
}

/// Has `client` join with a new link, and syncs the inviter.
pub(crate) async fn admit(space: &SpaceHandle, client: &Client, role: Option<&str>) -> SpaceHandle {
    let link = space.members().invite_link(role, DEFAULT_LINK_LIFETIME);
    let joined = client.join(&link.await.unwrap().text).await.unwrap();
    space.until_synced().await.unwrap();
    joined
}

/// A new account that has joined `space`.
pub(crate) async fn guest(space: &SpaceHandle, role: Option<&str>) -> (Client, SpaceHandle) {
    let client = Client::in_memory().unwrap();
    let joined = admit(space, &client, role).await;
    (client, joined)
}
