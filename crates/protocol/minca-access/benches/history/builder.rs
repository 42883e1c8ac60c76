//! Builds benchmark histories from unsigned events.

use minca_access::{Cutoff, Event, Grant, Kind, RoleDefinition, record_keys};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Object, Text, Value};

use minca_record::signing::SigningKey;

/// The number of accounts. The first is the founder, and the next [`ADMINS`] hold `admin`.
pub const ACCOUNTS: usize = 2_100;
pub const ADMINS: usize = 60;

/// A history under construction.
pub struct Builder {
    pub constitution: Constitution,
    pub accounts: Vec<Did>,
    pub events: Vec<Event>,
}

/// A constitution with the given roles, which are JSON objects separated by commas.
fn constitution(accounts: &[Did], roles: &str) -> Constitution {
    let assigned: Vec<String> = accounts[1..=ADMINS]
        .iter()
        .map(|did| format!(r#""{did}":["admin"]"#))
        .collect();
    let text = format!(
        r#"{{"minca":"constitution/1","name":"Bench","visibility":"public","resolver":"strong-remove/1",
        "top":{{"founders":["{}"]}},"roles":[{roles}],"assigned":{{{}}},
        "createdAt":"2026-01-01T00:00:00.000Z","nonce":"AAECAwQFBgcICQoL"}}"#,
        accounts[0],
        assigned.join(",")
    );
    let Ok(Value::Object(mut object)) = json::from_slice(text.as_bytes(), 100) else {
        panic!("the constitution is not a JSON object");
    };
    let id = ContentId::of(&object.canonical());
    object.insert("id", id.to_string());
    Constitution::check(Value::Object(object)).unwrap()
}

const ROLES: &str = r#"
    {"name":"admin","grants":[{"cmd":"/role","pol":[]},{"cmd":"/member/remove","pol":[]},{"cmd":"/collection/define","pol":[]}]},
    {"name":"member","grants":[{"cmd":"/record/write","pol":[["like",".collection","app.*"]]},
        {"cmd":"/record/delete","pol":[["==",".byCreator",true]]}]}"#;

impl Builder {
    pub fn new() -> Builder {
        let accounts: Vec<Did> = (1..=ACCOUNTS as u64)
            .map(|number| {
                let mut scalar = [0; 32];
                scalar[24..].copy_from_slice(&number.to_be_bytes());
                SigningKey::from_scalar(&scalar).unwrap().did()
            })
            .collect();
        Builder {
            constitution: constitution(&accounts, ROLES),
            accounts,
            events: Vec::new(),
        }
    }

    /// A builder with the same accounts and space but no events.
    pub fn empty_copy(&self) -> Builder {
        Builder {
            constitution: self.constitution.clone(),
            accounts: self.accounts.clone(),
            events: Vec::new(),
        }
    }

    pub fn did_text(&self, account: usize) -> Text {
        Text::from(self.accounts[account].to_string())
    }

    /// Adds an event by account number `by`.
    pub fn add(&mut self, by: usize, seen: &[ContentId], kind: Kind) -> ContentId {
        self.add_at(by, seen, 0, kind)
    }

    /// Adds an event at a given log position.
    pub fn add_at(
        &mut self,
        by: usize,
        seen: &[ContentId],
        log_position: u64,
        kind: Kind,
    ) -> ContentId {
        let root = self.accounts[by];
        let key = record_keys::for_change(&kind, &root);
        let id = ContentId::of(&(self.events.len() as u64).to_be_bytes());
        self.events.push(Event {
            id,
            key: key.into(),
            root,
            author: root,
            seen: seen.to_vec(),
            log_position,
            cutoff: Cutoff::default(),
            kind,
        });
        id
    }

    /// Adds a *definer chain*: definitions of the role `deep`, each authorized only by the previous
    /// one, until the history has `len` events. The authors, `ADMINS + 1` and `ADMINS + 2`, hold
    /// `deep` through a chain of `links` nested roles. Returns the new head.
    pub fn add_definer_chain(
        &mut self,
        seen: &[ContentId],
        grants: &[(&str, &str)],
        links: usize,
        len: usize,
    ) -> Vec<ContentId> {
        let mut seen = vec![self.add(0, seen, role("deep", grants, &[]))];
        let mut outermost = "deep".to_owned();
        for link in (0..links).rev() {
            let name = format!("link{link}");
            seen = vec![self.add(0, &seen, role(&name, &[], &[outermost]))];
            outermost = name;
        }
        for account in [ADMINS + 1, ADMINS + 2] {
            let kind = self.assign(account, &outermost, true);
            seen = vec![self.add(0, &seen, kind)];
        }
        while self.events.len() < len {
            let by = ADMINS + 1 + self.events.len() % 2;
            seen = vec![self.add(by, &seen, role("deep", grants, &[]))];
        }
        seen
    }

    pub fn assign(&self, account: usize, role: &str, assigned: bool) -> Kind {
        Kind::Assign {
            did: self.did_text(account),
            role: role.into(),
            assigned,
            via_invite: None,
        }
    }
}

/// A role definition with the given `(cmd, pol)` grants.
pub fn role(name: &str, grants: &[(&str, &str)], nests: &[String]) -> Kind {
    let grants = grants.iter().map(|(cmd, pol)| {
        let policy = json::from_slice(pol.as_bytes(), 100).unwrap();
        Grant::from_json(&Object::from([("cmd", Value::from(*cmd)), ("pol", policy)])).unwrap()
    });
    Kind::Role(RoleDefinition {
        name: name.into(),
        title: None,
        grants: grants.collect(),
        nests: nests.iter().map(|nest| nest.as_str().into()).collect(),
    })
}

/// Builds an adversarial history of about the given number of events.
pub type Shape = fn(&Builder, usize) -> Builder;

/// Joins the events with a tree of changes, each citing at most 64, and returns its root.
pub fn merge_heads(built: &mut Builder, mut heads: Vec<ContentId>) -> ContentId {
    let mut number = 0;
    while heads.len() > 1 {
        heads = heads
            .chunks(64)
            .map(|chunk| {
                number += 1;
                let kind = built.assign(ADMINS + number, "member", true);
                built.add(0, chunk, kind)
            })
            .collect();
    }
    heads[0]
}
