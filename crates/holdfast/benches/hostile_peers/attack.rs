//! The attacks and their messages, which are built in advance so that sending them is cheap.

use std::str::FromStr;

use clock::UnixTime;
use member::client::push_only::batch;
use member::identity::Device;
use member::identity::randomness::{SystemRandomness, random_bytes};
use member::space::Space;
use member::space::draft::{Draft, Position, new_record_key};
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_OPEN_ITEMS, Object};
use minca_record::version::{Chain, LogPosition, Version};
use minca_sync::envelope::{MAX_MESSAGE_BYTES, write_sync};
use minca_sync::item::Item;
use minca_sync::message::{
    Holds, MAX_HELLO_COLLECTIONS, MAX_IDS, RequestId, write_hello, write_reconcile, write_want,
};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::raw_client::{BINARY, RawFrame};

/// The number of pre-signed versions with missing dependencies.
const WAITING_VERSIONS: usize = 4_000;

/// A kind of hostile traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attack {
    /// Hellos with the maximum number of collections, none of which match the host's.
    Hellos,
    /// Reconciliation sessions for a collection in which every version differs.
    Reconciles,
    /// Versions whose predecessors never arrive.
    Waiting,
    /// Messages of the maximum size, packed with as many JSON values as fit.
    Large,
    /// Wants for every stored version.
    Wants,
    /// Like `Wants`, but the peer never reads the responses.
    NeverReads,
}

pub(crate) const ATTACKS: [Attack; 6] = [
    Attack::Hellos,
    Attack::Reconciles,
    Attack::Waiting,
    Attack::Large,
    Attack::Wants,
    Attack::NeverReads,
];

impl Attack {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Attack::Hellos => "hellos",
            Attack::Reconciles => "reconciles",
            Attack::Waiting => "waiting-versions",
            Attack::Large => "large-messages",
            Attack::Wants => "wants",
            Attack::NeverReads => "never-reads",
        }
    }

    /// Builds the frames to send in a loop. `stored` lists the versions that the host has.
    pub(crate) fn frames(
        self,
        space: &Space,
        device: &mut Device,
        stored: &[ContentId],
    ) -> Vec<Vec<u8>> {
        let from = device.did();
        let messages = match self {
            Attack::Hellos => vec![write_sync(&from, |out| {
                let names: Vec<String> = (0..MAX_HELLO_COLLECTIONS)
                    .map(|number| format!("app.none{number}"))
                    .collect();
                let sums = names.iter().map(|name| (name.as_str(), [7; 16]));
                write_hello(out, &Holds::All, sums, false);
            })],
            Attack::Reconciles => {
                let message = initiate(&random_items(stored.len())).unwrap();
                let session = |number: u32| {
                    write_sync(&from, |out| {
                        write_reconcile(
                            out,
                            RequestId::from(number),
                            "app.load",
                            Depth::Full,
                            &message,
                        );
                    })
                };
                (0..1_000).map(session).collect()
            }
            Attack::Waiting => waiting_batches(space, device),
            Attack::Large => {
                let message = write_sync(&from, |out| {
                    out.extend_from_slice(br#"{"v":8,"type":"versions","versions":[{"a":[[0"#);
                    for count in 1.. {
                        if out.len() > MAX_MESSAGE_BYTES - 1_000 {
                            break;
                        }
                        // Keep each array just below the host's length limit.
                        let next: &[u8] = match count % (MAX_OPEN_ITEMS - 100) {
                            0 => b"],[0",
                            _ => b",0",
                        };
                        out.extend_from_slice(next);
                    }
                    out.extend_from_slice(b"]]}]}");
                });
                vec![message]
            }
            Attack::Wants | Attack::NeverReads => {
                let want = |(number, ids): (usize, &[ContentId])| {
                    let id = RequestId::from(u32::try_from(number).unwrap());
                    write_sync(&from, |out| write_want(out, id, ids))
                };
                stored.chunks(MAX_IDS).enumerate().map(want).collect()
            }
        };
        let frame = |message: Vec<u8>| RawFrame::new(BINARY, message).encode();
        messages.into_iter().map(frame).collect()
    }
}

impl FromStr for Attack {
    type Err = String;

    fn from_str(name: &str) -> Result<Attack, String> {
        let known = ATTACKS.into_iter().find(|attack| attack.name() == name);
        known.ok_or_else(|| {
            let names: Vec<&str> = ATTACKS.map(Attack::name).into();
            format!("expected one of {}", names.join(", "))
        })
    }
}

/// Generates `count` random items, none of which the host has.
fn random_items(count: usize) -> SortedItems {
    let mut items = SortedItems::new();
    let now = UnixTime::now().milliseconds() / 1_000;
    let item = |_| Item {
        timestamp: now,
        id: random_bytes(&mut SystemRandomness).unwrap(),
    };
    items.insert_all((0..count).map(item).collect());
    items
}

/// Builds batches of validly signed versions whose predecessors do not exist.
fn waiting_batches(space: &Space, device: &mut Device) -> Vec<Vec<u8>> {
    let now = UnixTime::now();
    let random = &mut SystemRandomness;
    let note = device.note(now, random).unwrap().unwrap();
    let root = device.account().did();
    let mut log = LogPosition { n: 0, prev: None };
    let mut versions = Vec::new();
    for _ in 0..WAITING_VERSIONS {
        let [prev, genesis] = [(); 2].map(|()| random_bytes(random).unwrap());
        let position = Position {
            seq: 2,
            chain: Some(Chain {
                prev: ContentId::from_digest(prev),
                genesis: ContentId::from_digest(genesis),
            }),
        };
        let key = new_record_key(&root, random).unwrap();
        let draft = Draft::new(space.id(), "app.load", &key, position, log, now)
            .body(Object::from([("text", "left alone")]).into())
            .set("proof", note.clone());
        let version = Version::from_json(draft.sign(device.key()).into()).unwrap();
        log = LogPosition {
            n: log.n + 1,
            prev: Some(version.id()),
        };
        versions.push(version.canonical());
    }
    versions
        .chunks(MAX_IDS)
        .map(|versions| batch(&device.did(), versions.iter().map(Vec::as_slice)))
        .collect()
}
