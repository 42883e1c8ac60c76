//! Workloads that tests in several modules run on a [`Kit`].

use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space, SystemRandomness, Write, access};
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};

use super::devices::{Initiator, body, new_account_with_space, now, texts};
use super::kit::Kit;
use super::settings::WAIT;

/// A host with a space that contains every kind of version.
pub struct PopulatedHost {
    pub kit: Kit,
    pub account: Account,
    pub space: Space,
    pub device: Replica,
}

/// Defines a collection and writes notes, some of them retained. After a flush, edits or deletes
/// some notes and removes a member who has also written. The host keeps running.
pub async fn populate(mut kit: Kit, visibility: Visibility, notes: usize) -> PopulatedHost {
    let (account, space) = new_account_with_space(visibility);
    kit.host_space(&space).await;
    let bob = Account::new(&mut SystemRandomness).unwrap();
    let mut device = kit.device(&account, &space, Initiator::Device);
    let mut guest = kit.device(&bob, &space, Initiator::Host);

    let define = Object::from([
        ("name", Value::from("app.note")),
        ("version", 1_u32.into()),
        ("schema", Object::new().into()),
    ]);
    device
        .write(access::define_collection(define), now())
        .unwrap();
    let assign = access::assign(&bob.did().to_string(), "editor");
    device.write(assign, now()).unwrap();
    let mut keys = Vec::new();
    for number in 0..notes {
        let text = format!("note {number}");
        let write = Write {
            collection: "app.note".to_owned(),
            key: None,
            body: Some(body(&text)),
            links: Vec::new(),
            files: Vec::new(),
            tags: Vec::new(),
            retain: number % 5 == 0,
            seen: None,
        };
        let note = device.write(write, now()).unwrap();
        keys.push(note.key().to_owned());
    }
    kit.sync(&mut device).await;
    kit.sync(&mut guest).await;
    for number in 0..10 {
        let text = format!("guest's {number}");
        guest.create("app.note", body(&text), now()).unwrap();
    }
    kit.sync(&mut guest).await;
    kit.host().control().flush().await.unwrap();

    for (number, key) in keys.iter().enumerate() {
        match number % 4 {
            0 => drop(device.edit(key, body("edited"), now()).unwrap()),
            1 => drop(device.delete(key, now()).unwrap()),
            _ => {}
        }
    }
    // Without a cutoff, all of the member's versions are withdrawn.
    let remove = access::remove(&bob.did().to_string(), Object::new());
    device.write(remove, now()).unwrap();
    kit.sync(&mut device).await;
    PopulatedHost {
        kit,
        account,
        space,
        device,
    }
}

const RECORDS: usize = 500;

/// The first device creates, edits and deletes records, and the host restarts. The second device
/// then syncs and edits some records, and the first reconnects and receives those edits.
pub async fn exchange_records_on(mut kit: Kit, visibility: Visibility, initiator: Initiator) {
    let (account, space) = new_account_with_space(visibility);
    kit.host_space(&space).await;
    kit.register_secret("written by the first");
    let mut first = kit.device(&account, &space, initiator);
    let mut connection = kit.connect(&mut first).await;
    let mut keys = Vec::new();
    for n in 0..RECORDS {
        let version = first
            .create(
                "app.note",
                body(&format!("written by the first {n:03}")),
                now(),
            )
            .unwrap();
        keys.push(version.key().to_owned());
        if n % 2 == 0 {
            connection.push(&mut first, &version).await.unwrap();
        }
    }
    connection.sync_until_level(&mut first, WAIT).await.unwrap();
    for key in &keys[..40] {
        let version = first
            .edit(key, body(&format!("edited {key}")), now())
            .unwrap();
        connection.push(&mut first, &version).await.unwrap();
    }
    for key in &keys[30..60] {
        let version = first.delete(key, now()).unwrap();
        connection.push(&mut first, &version).await.unwrap();
    }
    connection.sync_until_level(&mut first, WAIT).await.unwrap();
    connection.close(&mut first).await;
    assert_eq!(texts(&first).len(), RECORDS - 30);

    kit.restart().await;

    let mut second = kit.device(&account, &space, initiator.other());
    let mut connection = kit.connect(&mut second).await;
    connection
        .sync_until_level(&mut second, WAIT)
        .await
        .unwrap();
    assert_eq!(texts(&second), texts(&first));
    assert_eq!(
        second.store().len(),
        first.store().len(),
        "stubs are synced too"
    );
    for key in &keys[100..110] {
        let version = second
            .edit(key, body(&format!("by the second {key}")), now())
            .unwrap();
        connection.push(&mut second, &version).await.unwrap();
    }
    connection
        .sync_until_level(&mut second, WAIT)
        .await
        .unwrap();
    connection.abort(&mut second);

    kit.sync(&mut first).await;
    assert_eq!(texts(&first), texts(&second));
    assert_eq!(
        texts(&first)
            .iter()
            .filter(|text| text.starts_with("by the second"))
            .count(),
        10
    );
    kit.finish().await;
}
