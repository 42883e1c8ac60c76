//! Writes a record as sync version 8 did, which no command does any more.

use std::path::PathBuf;

use minca_client::{Client, MemberFolder, Write, to_body};
use minca_record::protocol::Protocol;
use serde::Deserialize;

#[derive(Deserialize)]
struct Request {
    /// The home folder of a `holdfast member` with one space.
    home: PathBuf,
    collection: String,
    /// The record's owned key in the latest sync version.
    key: String,
    body: serde_json::Value,
}

/// Carries out a scenario's request, which is JSON.
pub fn write(request: &str) {
    let request: Request = serde_json::from_str(request).unwrap();
    let data = request.home.join("data");
    let state = request.home.join(".local/state/holdfast");
    let client = Client::new(MemberFolder::open(&data, &state, None).unwrap());

    let account = client.account().did().to_string();
    let (_, name) = request.key.split_once('.').unwrap();
    let key = Protocol::ALL[0].owned_key(&account, &request.collection, name);
    let body = to_body(&request.body).unwrap();
    let write = Write::new(&request.collection, Some(key), Some(body));
    let space = client.space(client.spaces().unwrap()[0].id()).unwrap();
    space.write(write).unwrap();
}
