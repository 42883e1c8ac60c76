//! Sample roles, grants, collections and bodies for random histories.

use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};

use super::rng::TestRng;

pub const ROLES: [&str; 6] = ["admin", "mod", "member", "hr", "guest", "editor"];
pub const COLLECTIONS: [&str; 3] = ["app.notes", "app.chat", "app.photos"];
/// Collections that any member may write to.
pub const SYSTEM: [&str; 2] = ["sys.profile", "sys.memberkey"];

/// Grants whose policies together exercise every command argument.
const GRANTS: &[(&str, &str)] = &[
    ("/", "[]"),
    ("/role", "[]"),
    ("/role/assign", "[]"),
    ("/role/assign", r#"[["!=", ".role", "admin"]]"#),
    ("/role/assign", r#"[["==", ".self", false]]"#),
    ("/role/assign", r#"[["==", ".role", "member"]]"#),
    (
        "/role/assign",
        r#"[["like", ".role", "m*"], ["==", ".roles", []]]"#,
    ),
    ("/role/unassign", "[]"),
    ("/role/unassign", r#"[["==", ".self", false]]"#),
    (
        "/role/unassign",
        r#"[["not", ["any", ".roles", ["==", ".", "admin"]]]]"#,
    ),
    ("/member/remove", "[]"),
    (
        "/member/remove",
        r#"[["all", ".roles", ["!=", ".", "admin"]]]"#,
    ),
    (
        "/member/remove",
        r#"[["any", ".roles", ["==", ".", "member"]]]"#,
    ),
    ("/role/define", "[]"),
    ("/role/define", r#"[["!=", ".role", "admin"]]"#),
    (
        "/role/define",
        r#"[["or", [["==", ".role", "member"], ["==", ".role", "hr"]]]]"#,
    ),
    ("/collection/define", "[]"),
    (
        "/collection/define",
        r#"[["==", ".collection", "app.notes"]]"#,
    ),
    ("/record", "[]"),
    ("/record", r#"[["==", ".byCreator", true]]"#),
    ("/record/write", "[]"),
    ("/record/write", r#"[["==", ".collection", "app.chat"]]"#),
    ("/record/write", r#"[["==", ".body.kind", "note"]]"#),
    (
        "/record/write",
        r#"[["!=", ".body.kind", "photo"], ["==", ".byCreator", true]]"#,
    ),
    (
        "/record/write",
        r#"[["not", ["==", ".body.meta.pinned", true]]]"#,
    ),
    (
        "/record/write",
        r#"[["or", [[">", ".body.size", 3], ["==", ".collection", "app.notes"]]]]"#,
    ),
    ("/record/write", r#"[["!=", ".body", null]]"#),
    ("/record/delete", "[]"),
    ("/record/delete", r#"[["==", ".byCreator", true]]"#),
    ("/key/change", "[]"),
    ("/space", "[]"),
    ("/space/relays", "[]"),
    ("/space/keepers", "[]"),
    ("/space/succeed", "[]"),
    ("/app/own", "[]"),
];

const BODIES: [&str; 6] = [
    r#"{"kind": "note"}"#,
    r#"{"kind": "photo", "size": 5}"#,
    r#"{"kind": "note", "meta": {"pinned": true}}"#,
    r#"{"size": 2}"#,
    r#""text""#,
    "null",
];

/// Up to `max` random grants, each as `{ cmd, pol }`.
pub fn grants(rng: &mut TestRng, max: usize) -> Vec<Value> {
    let count = rng.below(max + 1);
    let grant = |rng: &mut TestRng| {
        // Pick the first two, very broad grants less often.
        let candidates = if rng.chance(15) { GRANTS } else { &GRANTS[2..] };
        let (cmd, pol) = rng.pick(candidates).unwrap();
        json(&format!(r#"{{"cmd": "{cmd}", "pol": {pol}}}"#))
    };
    (0..count).map(|_| grant(rng)).collect()
}

/// A `/record/write` grant with a non-empty policy.
pub fn write_grant(rng: &mut TestRng) -> Value {
    let is_conditional_write =
        |grant: &&(&str, &str)| grant.0 == "/record/write" && grant.1 != "[]";
    let writes: Vec<_> = GRANTS.iter().filter(is_conditional_write).collect();
    let (cmd, pol) = rng.pick(&writes).unwrap();
    json(&format!(r#"{{"cmd": "{cmd}", "pol": {pol}}}"#))
}

/// Random roles for `role` to nest. Cycles are allowed.
pub fn nests(role: &str, rng: &mut TestRng) -> Vec<Box<str>> {
    let mut nests = Vec::new();
    for name in ROLES {
        if name != role && rng.chance(9) {
            nests.push(name.into());
        }
    }
    nests
}

pub fn body(rng: &mut TestRng) -> Option<Value> {
    rng.chance(75).then(|| json(rng.pick(&BODIES).unwrap()))
}

fn json(text: &str) -> Value {
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap()
}
