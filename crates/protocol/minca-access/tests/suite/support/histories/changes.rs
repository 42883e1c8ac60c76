//! Generates random changes and cutoffs, biased towards the contents of the writer's view.

use std::collections::BTreeMap;

use minca_access::{Cutoff, Event, Grant, Keeper, Kind, RoleDefinition};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Text, Value};

use super::generator::Generator;
use super::identities::{accounts, invite_keys, read_keys, signing_keys};
use super::rng::TestRng;
use super::samples::{COLLECTIONS, ROLES, grants, nests};
use crate::support::model::did_text;
use crate::support::model::state::State;

impl Generator {
    /// A random change of the kind `name`, biased towards the accounts, roles and invites in
    /// `view`.
    pub(super) fn change(&self, name: &str, root: &Did, view: &State, rng: &mut TestRng) -> Kind {
        let own = did_text(*root);
        let members: Vec<_> = view.members().into_iter().collect();
        let member = |rng: &mut TestRng| rng.pick(&members).cloned().unwrap_or_else(|| own.clone());
        let any_account = |rng: &mut TestRng| did_text(*rng.pick(accounts()).unwrap());

        let roles: Vec<Text> = view.roles.keys().cloned().collect();
        let role = |rng: &mut TestRng| match rng.pick(&roles) {
            Some(role) if rng.chance(95) => role.clone(),
            _ => (*rng.pick(&ROLES).unwrap()).into(),
        };

        let known: Vec<Did> = invite_keys()
            .iter()
            .filter(|key| view.invites.contains_key(&did_text(**key)))
            .copied()
            .collect();
        let invite = |rng: &mut TestRng| match rng.pick(&known) {
            Some(invite) if rng.chance(75) => *invite,
            _ => *rng.pick(invite_keys()).unwrap(),
        };

        match name {
            "unassign" => {
                let did = if rng.chance(12) { own } else { member(rng) };
                let assigned_roles = view.assigned_roles(&did);
                Kind::Assign {
                    role: rng
                        .pick(&assigned_roles)
                        .cloned()
                        .unwrap_or_else(|| role(rng)),
                    did,
                    assigned: false,
                    via_invite: None,
                }
            }
            "remove" => Kind::Remove {
                did: if rng.chance(6) { own } else { member(rng) },
            },
            "role" => Kind::Role(role_definition(rng)),
            "open" | "close" => {
                let invite_key = did_text(invite(rng));
                let known = view
                    .invites
                    .get(&invite_key)
                    .map(|invite| invite.role.clone());
                let known = known.filter(|_| rng.chance(85));
                Kind::Invite {
                    role: known.unwrap_or_else(|| role(rng)),
                    open: name == "open",
                    invite_key,
                }
            }
            "join" => {
                let via = invite(rng);
                let known = view
                    .invites
                    .get(&did_text(via))
                    .map(|invite| invite.role.clone());
                Kind::Assign {
                    did: own,
                    role: known.unwrap_or_else(|| role(rng)),
                    assigned: true,
                    via_invite: Some(via),
                }
            }
            "revoke" => Kind::Revoke {
                target: did_text(self.pick_revoked_key(root, rng)),
            },
            "definition" => Kind::Definition {
                name: COLLECTIONS[rng.below(COLLECTIONS.len()).saturating_sub(1)].into(),
                deleted: rng.chance(20),
            },
            "key" => Kind::Key {
                key_id: format!("{:022}", rng.below(40)).into(),
                read_key: did_text(*rng.pick(read_keys()).unwrap()),
            },
            "settings" if rng.chance(50) => {
                let relay = |number: usize| Text::from(format!("wss://{number}.example"));
                let mut relays = vec![relay(rng.below(4))];
                if rng.chance(30) {
                    relays.push(relay(rng.below(4)));
                }
                Kind::Relays { relays }
            }
            "settings" => Kind::Keepers {
                keepers: vec![Keeper {
                    did: any_account(rng),
                    name: "a node".into(),
                }],
                copies: [None, Some(1), Some(3)][rng.below(3)],
            },
            "fork" => self.fork(rng),
            "stepdown" => {
                let founders: Vec<_> = view.founders.iter().collect();
                let is_own = view.founders.contains(&own) || rng.chance(50);
                let did = if is_own {
                    Some(own)
                } else {
                    rng.pick(&founders).map(|founder| (*founder).clone())
                };
                Kind::StepDown {
                    did: did.unwrap_or_else(|| any_account(rng)),
                }
            }
            "succeed" => Kind::Succeed {
                space: ContentId::of(&[rng.below(3) as u8]),
            },
            _ => Kind::Assign {
                did: if rng.chance(15) {
                    own
                } else {
                    any_account(rng)
                },
                role: role(rng),
                assigned: true,
                via_invite: None,
            },
        }
    }

    /// Picks a key to revoke. It usually belongs to `root`, and is often the key that signed its
    /// stepdown.
    fn pick_revoked_key(&self, root: &Did, rng: &mut TestRng) -> Did {
        let any_account = *rng.pick(accounts()).unwrap();
        let stepped_down =
            |event: &&Event| event.root == *root && matches!(event.kind, Kind::StepDown { .. });
        let stepped_down = self.events().iter().find(stepped_down);
        match (rng.below(100), stepped_down) {
            (0..10, _) => *rng.pick(&signing_keys(&any_account)).unwrap(),
            (10..60, Some(event)) => event.author,
            _ => *rng.pick(&signing_keys(root)).unwrap(),
        }
    }

    /// A fork proof at a random position, usually in a non-empty line.
    fn fork(&self, rng: &mut TestRng) -> Kind {
        let lines: Vec<_> = self.line_lengths.iter().collect();
        let keys = signing_keys(rng.pick(accounts()).unwrap());
        match rng.pick(&lines) {
            Some(((writer, collection), len)) if rng.chance(75) => Kind::Fork {
                writer: *writer,
                collection: (*collection).into(),
                from: rng.below(**len as usize + 1) as u64,
            },
            _ => Kind::Fork {
                writer: *rng.pick(&keys).unwrap(),
                collection: (*rng.pick(&COLLECTIONS).unwrap()).into(),
                from: rng.below(4) as u64,
            },
        }
    }

    /// A random cutoff over the lines of the account that `kind` reduces.
    pub(super) fn cutoff(&self, kind: &Kind, root: &Did, rng: &mut TestRng) -> Cutoff {
        let (affected, only_key) = match kind {
            Kind::Remove { did } | Kind::StepDown { did } => (did.clone(), None),
            Kind::Assign {
                did,
                assigned: false,
                ..
            } => (did.clone(), None),
            Kind::Revoke { target } => (did_text(*root), Some(target)),
            _ => return Cutoff::default(),
        };
        let affected = affected.as_str().and_then(|did| Did::parse(did).ok());
        let Some(affected) = affected.filter(|_| rng.chance(55)) else {
            return Cutoff::default();
        };

        let mut covered: BTreeMap<Text, BTreeMap<Text, u64>> = BTreeMap::new();
        let keys = signing_keys(&affected);
        for ((key, collection), len) in &self.line_lengths {
            let is_affected =
                keys.contains(key) && only_key.is_none_or(|only_key| did_text(*key) == *only_key);
            if is_affected && rng.chance(80) {
                let offset = 1 + rng.below(3) as u64;
                if let Some(position) = len.checked_sub(offset) {
                    let lines = covered.entry(did_text(*key)).or_default();
                    lines.insert((*collection).into(), position);
                }
            }
        }

        for key in keys
            .iter()
            .filter(|key| only_key.is_none_or(|only_key| did_text(**key) == *only_key))
        {
            let lines = covered.entry(did_text(*key)).or_default();
            for collection in COLLECTIONS {
                if rng.chance(40) {
                    lines.insert(collection.into(), rng.below(4) as u64);
                }
            }
        }

        covered.into()
    }
}

fn role_definition(rng: &mut TestRng) -> RoleDefinition {
    let candidates = if rng.chance(60) {
        &ROLES[1..3]
    } else {
        &ROLES[..]
    };
    let name = *rng.pick(candidates).unwrap();
    let grant = |json: &Value| Grant::from_json(json.as_object().unwrap()).unwrap();
    RoleDefinition {
        name: name.into(),
        title: rng.chance(10).then(|| "A title".into()),
        grants: grants(rng, 5).iter().map(grant).collect(),
        nests: nests(name, rng),
    }
}
