//! Generates access events and record probes from fuzzer input.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Result, Unstructured};
use minca_access::case::{Probe, ProbeBody};
use minca_access::{Cutoff, Event, Grant, Keeper, Kind, RoleDefinition, record_keys};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Text, Value};

use super::pool::{self, COLLECTIONS, INVALID_DID, ROLES};
use super::{event_id, space};

/// The events and probes generated so far.
pub(super) struct Steps {
    space: ContentId,
    salt: u8,
    pub(super) events: Vec<Event>,
    pub(super) probes: Vec<Probe>,
}

/// Consumes one byte as a selector.
fn byte(bytes: &mut Unstructured<'_>) -> Result<usize> {
    Ok(usize::from(u8::arbitrary(bytes)?))
}

fn choose<T: Clone>(options: &[T], bytes: &mut Unstructured<'_>) -> Result<T> {
    Ok(options[byte(bytes)? % options.len()].clone())
}

impl Steps {
    pub(super) fn new(space: ContentId, salt: u8) -> Steps {
        Steps {
            space,
            salt,
            events: Vec::new(),
            probes: Vec::new(),
        }
    }

    pub(super) fn add_event(&mut self, bytes: &mut Unstructured<'_>) -> Result<()> {
        let (root, author) = writer(bytes)?;
        let seen = self.seen(bytes)?;
        let kind = self.kind(root, bytes)?;
        let log_position = byte(bytes)? as u64 % 4;
        let cutoff = match kind {
            Kind::Remove { .. }
            | Kind::StepDown { .. }
            | Kind::Assign { .. }
            | Kind::Revoke { .. } => cutoff(bytes)?,
            _ => Cutoff::default(),
        };
        self.events.push(Event {
            id: event_id(self.events.len(), self.salt),
            key: record_keys::for_change(&kind, &root).into(),
            root,
            author,
            seen,
            log_position,
            cutoff,
            kind,
        });
        Ok(())
    }

    pub(super) fn add_probe(&mut self, bytes: &mut Unstructured<'_>) -> Result<()> {
        let (root, author) = writer(bytes)?;
        let seen = self.seen(bytes)?;
        let flags = byte(bytes)?;
        let within = match flags & 1 {
            0 => None,
            _ => Some(self.seen(bytes)?),
        };

        self.probes.push(Probe {
            id: event_id(self.probes.len() + (1 << 12), self.salt),
            root,
            seen,
            author,
            collection: choose(&COLLECTIONS, bytes)?.into(),
            log_position: byte(bytes)? as u64 % 4,
            deletes: flags & 2 != 0,
            by_creator: flags & 4 != 0,
            body: match (flags & 8, flags & 16) {
                (0, 0) => ProbeBody::Readable(pool::body(flags >> 5)),
                (0, _) => ProbeBody::Stub,
                _ => ProbeBody::Sealed,
            },
            within,
        });
        Ok(())
    }

    fn id(&self, index: usize) -> ContentId {
        event_id(index, self.salt)
    }

    /// Chooses a `seen` list: the latest event, earlier events, all events, or unknown ids.
    fn seen(&self, bytes: &mut Unstructured<'_>) -> Result<Vec<ContentId>> {
        let count = self.events.len();
        let back = |steps: usize| count.checked_sub(1 + steps).map(|index| self.id(index));
        Ok(match byte(bytes)? {
            0..80 => back(0).into_iter().collect(),
            selector @ 80..160 => back(selector % 20).into_iter().collect(),
            160..220 => {
                let mut seen: Vec<ContentId> = back(byte(bytes)?).into_iter().collect();
                seen.extend(back(byte(bytes)? % 8));
                seen
            }
            220..228 => (0..count).map(|index| self.id(index)).collect(),
            228..236 => Vec::new(),
            236..240 => vec![self.space],
            // Too many entries, with duplicates.
            240..244 => (0..70).map(|step| self.id(step % (count + 1))).collect(),
            // The event itself, or a later one that may never be generated.
            244..250 => vec![self.id(count + byte(bytes)? % 4)],
            _ => vec![self.space, ContentId::of(b"a missing event")],
        })
    }

    fn kind(&self, root: Did, bytes: &mut Unstructured<'_>) -> Result<Kind> {
        let account = |bytes: &mut Unstructured<'_>| {
            let number = byte(bytes)?;
            Ok(match number {
                0..40 => pool::text(&root),
                255 => INVALID_DID.into(),
                _ => pool::text(&pool::accounts()[number % pool::accounts().len()]),
            })
        };
        let role = |bytes: &mut Unstructured<'_>| choose(&ROLES, bytes);

        Ok(match byte(bytes)? % 20 {
            0..4 => Kind::Assign {
                did: account(bytes)?,
                role: role(bytes)?.into(),
                assigned: true,
                via_invite: None,
            },
            4..6 => Kind::Assign {
                did: account(bytes)?,
                role: role(bytes)?.into(),
                assigned: false,
                via_invite: None,
            },
            6 => Kind::Assign {
                did: account(bytes)?,
                role: role(bytes)?.into(),
                assigned: !bytes.ratio(1, 16)?,
                via_invite: Some(choose(pool::invites(), bytes)?),
            },
            7..9 => Kind::Remove {
                did: account(bytes)?,
            },
            9..11 => Kind::Invite {
                invite_key: pool::text(&choose(pool::invites(), bytes)?),
                role: role(bytes)?.into(),
                open: !bytes.ratio(1, 3)?,
            },
            11..13 => Kind::Role(role_definition(bytes)?),
            13 => Kind::Revoke {
                target: pool::text(&choose(pool::keys(), bytes)?),
            },
            14 => Kind::Definition {
                name: choose(&COLLECTIONS[..2], bytes)?.into(),
                deleted: bytes.ratio(1, 3)?,
            },
            15 => Kind::Key {
                key_id: format!("{:022}", byte(bytes)? % 8).into(),
                read_key: pool::text(&choose(pool::read_keys(), bytes)?),
            },
            16 => match byte(bytes)? % 3 {
                0 => Kind::Relays {
                    relays: vec![format!("wss://{}.example", byte(bytes)? % 4).into()],
                },
                1 => Kind::Relays {
                    relays: vec!["no relay".into()],
                },
                _ => Kind::Keepers {
                    keepers: vec![Keeper {
                        did: pool::text(&choose(pool::accounts(), bytes)?),
                        name: "a node".into(),
                    }],
                    copies: Some(2),
                },
            },
            17 => {
                const LINES: [&str; 6] = [
                    "sys.assign",
                    "sys.role",
                    "sys.remove",
                    "sys.stepdown",
                    "sys.invite",
                    "app.chat",
                ];
                Kind::Fork {
                    writer: choose(pool::keys(), bytes)?,
                    collection: choose(&LINES, bytes)?.into(),
                    from: byte(bytes)? as u64 % 4,
                }
            }
            18 => Kind::StepDown {
                did: account(bytes)?,
            },
            _ => Kind::Succeed {
                space: ContentId::of(&[u8::arbitrary(bytes)? % 2]),
            },
        })
    }
}

/// Chooses an account and a signing key: its own, a device's, or occasionally another account's.
fn writer(bytes: &mut Unstructured<'_>) -> Result<(Did, Did)> {
    let number = byte(bytes)?;
    let accounts = pool::accounts();
    let index = number % accounts.len();
    let author = match number / accounts.len() % 8 {
        0..4 => index,
        4 | 5 => index + accounts.len(),
        6 => index + 2 * accounts.len(),
        _ => (index + 1) % accounts.len(),
    };
    Ok((accounts[index], pool::keys()[author]))
}

fn role_definition(bytes: &mut Unstructured<'_>) -> Result<RoleDefinition> {
    let name = choose(&ROLES, bytes)?;
    let grants = space::grants(bytes)?.into_iter().map(|json: Value| {
        let object = json.as_object().expect("a grant");
        Grant::from_json(object).expect("a valid grant")
    });
    let grants = grants.collect();
    let nests = space::nests(name, bytes)?;
    Ok(RoleDefinition {
        name: name.into(),
        title: None,
        grants,
        nests: nests.into_iter().map(Into::into).collect(),
    })
}

/// Generates a cutoff with up to three lines. Most are empty.
fn cutoff(bytes: &mut Unstructured<'_>) -> Result<Cutoff> {
    const LINES: [&str; 8] = [
        "sys.assign",
        "sys.remove",
        "sys.role",
        "sys.invite",
        "sys.stepdown",
        "sys.collection",
        "app.chat",
        "app.notes",
    ];
    let mut covered: BTreeMap<Text, BTreeMap<Text, u64>> = BTreeMap::new();
    for _ in 0..byte(bytes)?.saturating_sub(128) % 4 {
        let key = pool::text(&choose(pool::keys(), bytes)?);
        let line: Text = choose(&LINES, bytes)?.into();
        let lines = covered.entry(key).or_default();
        lines.insert(line, byte(bytes)? as u64 % 4);
    }
    Ok(covered.into())
}
