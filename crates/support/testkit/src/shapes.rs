//! Generates valid space histories with a configurable shape.

use clock::UnixTime;
use minca_access::{join_body, record_keys};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::invite_key;
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};

use crate::signer::{Draft, VersionSigner, key, space, version_id};

/// How `createdAt` relates to the order of writing.
#[derive(Clone, Copy, Debug, Default)]
pub enum Clock {
    #[default]
    Increasing,
    Equal,
    Reversed,
    /// Two devices alternate, and their clocks are a day apart.
    Skewed,
}

impl Clock {
    pub const ALL: [Clock; 4] = [
        Clock::Increasing,
        Clock::Equal,
        Clock::Reversed,
        Clock::Skewed,
    ];

    fn created_at(self, step: i64) -> String {
        let seconds = match self {
            Clock::Increasing => 2 * step,
            Clock::Equal => 0,
            Clock::Reversed => -2 * step,
            Clock::Skewed => 2 * step + step % 2 * 86_400,
        };
        let seconds = 1_772_000_000_u64.saturating_add_signed(seconds);
        UnixTime::from_milliseconds(seconds * 1000).to_string()
    }
}

/// The parts of a history, which are written interleaved.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shape {
    pub clock: Clock,
    /// Versions of one long-lived record.
    pub chain: usize,
    /// The number of other records. Each has `edits` edits, and they are spread over `collections`
    /// collections (at least one).
    pub records: usize,
    pub edits: usize,
    pub collections: usize,
    /// Accounts that join and write a record. Each adds three access changes: an invite is
    /// opened, used and closed.
    pub writers: usize,
    /// Bytes of text in each body.
    pub body_bytes: usize,
}

impl Shape {
    /// A public space founded by `key(1)`, and its versions in dependency order.
    pub fn generate(&self) -> (Constitution, Vec<Object>) {
        let space = space(&[&key(1)], &[]);
        let mut founder = VersionSigner::new(key(1), &space);
        let mut history = History {
            clock: self.clock,
            versions: Vec::new(),
            head: None,
        };
        let body = Object::from([("text", "x".repeat(self.body_bytes))]);
        let mut chain = None;
        let mut records = vec![None; self.records];
        let record_versions = self.records * (1 + self.edits);
        for step in 0..self.chain.max(self.writers).max(record_versions) {
            if step < self.writers {
                let mut writer = VersionSigner::new(key(10_000 + step as u64), &space);
                history.join(space.id(), &mut founder, &mut writer);
                history.write(&mut writer, &Draft::first("own", ""), None, &body);
            }
            if step < self.chain {
                let draft = Draft {
                    prev: chain.as_ref(),
                    ..Draft::first("chain", "")
                };
                chain = Some(history.write(&mut founder, &draft, None, &body));
            }
            if step < record_versions {
                let index = step % self.records;
                let name = format!("r{index}");
                let collection = format!("app.c{}", index % self.collections.max(1));
                let draft = Draft {
                    collection: &collection,
                    prev: records[index].as_ref(),
                    ..Draft::first(&name, "")
                };
                records[index] = Some(history.write(&mut founder, &draft, None, &body));
            }
        }
        (space, history.versions)
    }
}

struct History {
    clock: Clock,
    versions: Vec<Object>,
    /// The latest access change.
    head: Option<ContentId>,
}

impl History {
    fn join(&mut self, space: ContentId, founder: &mut VersionSigner, writer: &mut VersionSigner) {
        let account = writer.did.to_string();
        let secret = sha256(account.as_bytes());
        let invite = invite_key(&secret).did().to_string();
        let key = record_keys::invite(&invite.as_str().into());
        let body = |open: bool| {
            Object::from([
                ("key", Value::from(invite.as_str())),
                ("role", "guest".into()),
                ("open", open.into()),
            ])
        };
        let change = |collection| Draft {
            collection,
            retain: true,
            ..Draft::first("", "")
        };
        let opened = self.write(founder, &change("sys.invite"), Some(&key), &body(true));
        let assignment = record_keys::assign(&account.as_str().into(), &"guest".into());
        let join = join_body(space, &writer.did, "guest", &secret);
        self.write(writer, &change("sys.assign"), Some(&assignment), &join);
        let close = Draft {
            prev: Some(&opened),
            ..change("sys.invite")
        };
        self.write(founder, &close, Some(&key), &body(false));
    }

    fn write(
        &mut self,
        signer: &mut VersionSigner,
        draft: &Draft<'_>,
        access_key: Option<&str>,
        body: &Object,
    ) -> Object {
        let version = signer.sign(draft, Some(body.clone().into()), |version| {
            let seen: Vec<Value> = self.head.iter().map(|id| id.to_string().into()).collect();
            version.insert("seen", seen);
            version.insert(
                "createdAt",
                self.clock.created_at(self.versions.len() as i64),
            );
            if let Some(key) = access_key {
                version.insert("key", key);
            }
        });
        if access_key.is_some() {
            self.head = Some(version_id(&version));
        }
        self.versions.push(version.clone());
        version
    }
}
