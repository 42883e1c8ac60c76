//! Generates random constitutions.

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use proptest::prelude::*;

use super::identities::{accounts, read_keys};
use super::rng::TestRng;
use super::samples::{ROLES, grants, nests, write_grant};

/// The base grants of the founding roles, before random variation.
const ADMIN: &str = r#"[
    {"cmd": "/role/assign", "pol": [["!=", ".role", "admin"]]},
    {"cmd": "/role/unassign", "pol": []},
    {"cmd": "/member/remove", "pol": []},
    {"cmd": "/role/define", "pol": [["!=", ".role", "admin"]]},
    {"cmd": "/collection/define", "pol": []},
    {"cmd": "/record", "pol": []},
    {"cmd": "/key/change", "pol": []},
    {"cmd": "/space/relays", "pol": []}
]"#;
const MOD: &str = r#"[
    {"cmd": "/member/remove", "pol": [["not", ["any", ".roles", ["==", ".", "admin"]]]]},
    {"cmd": "/role/assign", "pol": [["or", [["==", ".role", "member"], ["==", ".role", "mod"]]]]},
    {"cmd": "/role/unassign", "pol": [["==", ".self", false]]},
    {"cmd": "/record/delete", "pol": []}
]"#;
const MEMBER: &str = r#"[
    {"cmd": "/record/write", "pol": []},
    {"cmd": "/record/delete", "pol": [["==", ".byCreator", true]]},
    {"cmd": "/collection/define", "pol": [["like", ".collection", "app.*"]]}
]"#;

/// Public and private spaces with up to three founders.
pub fn spaces() -> impl Strategy<Value = Constitution> {
    (any::<bool>(), 0..=3usize, any::<u64>())
        .prop_map(|(is_private, founders, seed)| constitution(is_private, founders, seed))
}

fn constitution(is_private: bool, founders: usize, seed: u64) -> Constitution {
    let mut rng = TestRng::new(seed);

    let named = |name: &str| Object::from([("name", Value::from(name))]);
    let mut roles = Vec::new();
    for (name, role_grants) in [("admin", ADMIN), ("mod", MOD), ("member", MEMBER)] {
        let mut role = named(name);
        let role_grants = from_slice(role_grants.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        let mut role_grants = role_grants.as_array().unwrap().to_vec();
        role_grants.retain(|_| !rng.chance(8));
        if name == "member" && rng.chance(35) {
            role_grants.retain(|grant| {
                grant.as_object().unwrap().get("cmd") != Some(&"/record/write".into())
            });
            role_grants.push(write_grant(&mut rng));
        }
        if rng.chance(50) {
            role_grants.extend(grants(&mut rng, 2));
        }
        role.insert("grants", role_grants);
        roles.push(with_nests(role, name, &mut rng));
    }

    for name in &ROLES[3..] {
        if rng.chance(50) {
            let mut role = named(name);
            role.insert("grants", grants(&mut rng, 4));
            roles.push(with_nests(role, name, &mut rng));
        }
    }

    let mut assigned = Object::new();
    for (index, account) in accounts().iter().enumerate() {
        let role_names: &[&str] = match index {
            0 if founders == 0 => &["admin"],
            1 if founders == 0 && rng.chance(60) => &["admin"],
            2 if rng.chance(30) => &["mod"],
            3 if rng.chance(50) => &["member"],
            4 if rng.chance(20) => &["member", "mod"],
            _ => continue,
        };
        let role_names: Vec<Value> = role_names.iter().map(|name| Value::from(*name)).collect();
        assigned.insert(account.to_string(), role_names);
    }

    let top = match founders {
        0 => "none".into(),
        _ => {
            let founders = accounts()[..founders].iter();
            let founders = founders
                .map(|founder| Value::from(founder.to_string()))
                .collect();
            Value::Object(Object::from([("founders", Value::Array(founders))]))
        }
    };

    let mut object = Object::from([
        ("minca", Value::from("constitution/1")),
        ("name", "A random space".into()),
        (
            "visibility",
            if is_private { "private" } else { "public" }.into(),
        ),
        ("resolver", "strong-remove/1".into()),
        ("top", top),
        ("roles", roles.into()),
        ("createdAt", "2026-01-01T00:00:00.000Z".into()),
        ("nonce", format!("{:016x}", rng.next_u64()).into()),
    ]);
    if !assigned.is_empty() {
        object.insert("assigned", assigned);
    }
    if is_private {
        object.insert("readKey", read_keys()[0].to_string());
        object.insert("encryptionKeyId", "A".repeat(22));
    }

    let id = ContentId::of(&object.canonical());
    object.insert("id", id.to_string());
    Constitution::check(object.into()).expect("a valid constitution")
}

fn with_nests(mut role: Object, name: &str, rng: &mut TestRng) -> Value {
    let nests = nests(name, rng);
    if !nests.is_empty() {
        let nests: Vec<Value> = nests.iter().map(|nest| Value::from(&**nest)).collect();
        role.insert("nests", nests);
    }
    role.into()
}
