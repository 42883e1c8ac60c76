//! Generates each target's seed corpus, mostly from the test vectors. `renew-corpus` runs this as
//! `cargo run --example seeds -- <folder>`, then keeps only the inputs that add coverage.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use minca_record::derive::invite_link_seal_key;
use minca_record::envelope::open_bare;
use minca_record::{base64url, hex};
use miniz_oxide::inflate::decompress_to_vec_zlib_with_limit;
use serde_json::{Value, json};

/// Larger inputs slow the fuzzer down without finding more bugs.
const MAX_INPUT_BYTES: usize = 2048;

/// Number of item sets and frame limits in the `negentropy` target.
const SETS: u8 = 6;
const LIMITS: u8 = 5;

struct Seeds {
    folder: PathBuf,
}

impl Seeds {
    fn write(&self, target: &str, inputs: impl IntoIterator<Item = Vec<u8>>) {
        let folder = self.folder.join(target);
        std::fs::create_dir_all(&folder).expect("a folder");
        let inputs: BTreeSet<Vec<u8>> = inputs.into_iter().collect();
        let mut count = 0;
        for input in inputs.iter().filter(|input| input.len() <= MAX_INPUT_BYTES) {
            let name = hex::encode(&minca_record::hash::sha256(input)[..10]);
            std::fs::write(folder.join(name), input).expect("a file");
            count += 1;
        }
        assert!(count > 0, "{target} has no seeds");
        println!("{target}: {count}");
    }
}

fn main() {
    let folder = std::env::args_os().nth(1).expect("the folder to write to");
    let seeds = Seeds {
        folder: folder.into(),
    };
    let [identity, network, records, sync, access] =
        ["identity", "network", "records", "sync", "access"].map(vectors);

    // JSON.
    let json = texts(&records["canonicalJson"], "json")
        .chain(texts(&records["notJson"], "json"))
        .chain(texts(&records["numbers"], "json"))
        .chain(texts(&records["versionsAsText"], "json"));
    let nested = [127, 128, 129, 1024].map(|depth| ["[".repeat(depth), "]".repeat(depth)]);
    let nested = nested.map(|halves| halves.concat().into_bytes());
    let json: Vec<Vec<u8>> = json.chain(nested).collect();
    seeds.write("json_read", json.clone());
    seeds.write("json_differential", json);

    // DIDs and other text formats.
    let points = find_all(&identity, &|value| value.get("compressed").is_some());
    let points = points
        .iter()
        .filter_map(|value| hex::decode(value["compressed"].as_str()?));
    let dids = strings(&identity["dids"]).chain(strings(&records["didKeys"]));
    seeds.write("did", dids.chain(points));

    let text = ["ids", "createdAt", "fileNames", "recordKeys", "topics"];
    let text = text
        .into_iter()
        .flat_map(|section| strings(&records[section]));
    seeds.write("text", text.chain(strings(&identity["base64url"])));

    // Versions and other signed or hashed objects.
    let versions = find_all(&records, &|value| value.get("seq").is_some());
    let to_be_signed = versions
        .iter()
        .map(|version| format!("\n{version}").into_bytes());
    seeds.write("version", versions.iter().map(bytes).chain(to_be_signed));

    let is_parsable = |value: &Value| {
        ["minca", "sig", "schema"]
            .iter()
            .any(|name| value.get(name).is_some())
    };
    let values = [&identity, &records, &access]
        .into_iter()
        .flat_map(|file| find_all(file, &is_parsable));
    let pairs = list(&records["forks"]).map(|fork| json!([fork["a"], fork["b"]]));
    let with_definitions = list(&records["definitions"]).flat_map(|definition| {
        versions
            .iter()
            .take(3)
            .map(|v| json!([definition["body"], v]))
    });
    let loose = list(&records["loose"]).map(|loose| loose["version"].clone());
    let values = values.chain(pairs).chain(with_definitions).chain(loose);
    seeds.write("readers", values.map(|value| bytes(&value)));

    // Policies.
    let data = &identity["selectors"]["data"];
    let selected =
        list(&identity["selectors"]["select"]).map(|case| json!([case["selector"], data]));
    let evaluated =
        list(&identity["policies"]["cases"]).map(|case| json!([case["policy"], case["args"]]));
    let syntax_cases = ["wellFormed", "illFormed"].into_iter();
    let syntax_cases = syntax_cases.flat_map(|section| list(&identity["policies"][section]));
    let syntax_cases = syntax_cases.map(|policy| json!([policy, data]));
    let policies = selected
        .chain(evaluated)
        .chain(syntax_cases)
        .map(|value| bytes(&value));
    seeds.write(
        "policy",
        policies.chain(strings(&identity["selectors"]["illFormed"])),
    );

    seeds.write(
        "pattern",
        (0..32u8).map(|seed| minca_record::hash::sha256(&[seed]).to_vec()),
    );

    // Set reconciliation.
    seeds.write(
        "item_runs",
        (0..24u8).map(|seed| {
            let parts = (0..10u8).map(|part| minca_record::hash::sha256(&[seed, part]));
            parts.collect::<Vec<_>>().concat()
        }),
    );

    let messages = list(&sync["steps"])
        .chain(list(&sync["transcripts"]))
        .flat_map(negentropy_messages);
    let messages = messages.enumerate().map(|(index, message)| {
        let index = index as u8;
        [vec![0x80 | (index % SETS), index % LIMITS], message].concat()
    });
    let ranges = (0..64u8).map(|seed| {
        let bytes = [0, 1, 2, 3].map(|part| minca_record::hash::sha256(&[seed, part]));
        [vec![seed % SETS, seed % LIMITS], bytes.concat()].concat()
    });
    seeds.write("negentropy", messages.chain(ranges));

    // Network messages.
    let payloads = list(&sync["messages"]).map(|case| bytes(&case["message"]));
    let envelopes = list(&sync["messages"]).map(|case| {
        bytes(&json!({"type": "sync", "from": "did:key:z", "payload": case["message"]}))
    });
    let binary_cases = find_all(&network["envelopeCases"], &|value| {
        value.get("binary").is_some()
    });
    let binary_cases = binary_cases.iter().filter_map(|value| {
        let text = value["binary"].as_str()?.trim_end_matches('=');
        base64url::decode(&text.replace('+', "-").replace('/', "_")).ok()
    });
    let who = list(&network["whoCases"])
        .map(|case| bytes(&json!({"type": "who", "payload": case["payload"]})));
    seeds.write(
        "sync_message",
        payloads.chain(envelopes).chain(binary_cases).chain(who),
    );

    let cases = [&network["helloCases"], &network["clientCases"]].into_iter();
    let handshake = cases.flat_map(|cases| find_all(cases, &|value| value.get("text").is_some()));
    seeds.write(
        "handshake",
        handshake.filter_map(|value| string_bytes(&value["text"])),
    );

    seeds.write("web_socket", frames());

    // Segments and URLs.
    let segments = texts(&records["segments"], "text").chain(texts(&records["segments"], "name"));
    seeds.write(
        "segment",
        segments.chain(strings(&records["segmentsHoldingNothing"])),
    );

    let urls = texts(&network["urlCases"], "url").chain(texts(&network["requestCases"], "target"));
    let relays = [
        "wss://relay.example/",
        "turn+wss://relay.example:1/x?y",
        "ws://[::1]:80",
    ];
    seeds.write("url", urls.chain(relays.map(|url| url.as_bytes().to_vec())));

    // Invites.
    let invites = texts(&access["invitations"]["cases"], "invite");
    let bodies = list(&access["invitations"]["cases"]).filter_map(invitation_body);
    let in_links = texts(&access["invitations"]["inLinks"], "text");
    seeds.write("invite", invites.chain(bodies).chain(in_links));

    let links = texts(&access["shortLinks"]["places"], "link");
    let places = ["a.example,localhost:1/%2C", "nostr+wss://[::1]/x"];
    let places = places.map(|places| places.as_bytes().to_vec());
    seeds.write("short_link", links.chain(places));

    let sealed = list(&access["shortLinks"]["cases"]).flat_map(sealed_invites);
    seeds.write("sealed_invite", sealed);

    // Access histories.
    let histories = (0..200u8).map(|seed| {
        let parts = 3 + seed / 8;
        let bytes = (0..parts).map(|part| minca_record::hash::sha256(&[seed, part]));
        bytes.collect::<Vec<_>>().concat()
    });
    seeds.write("history", histories);

    seeds.write("access_case", access_cases());
}

/// The first events and the first probe of each access history case.
fn access_cases() -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/vectors/access");
    let files = std::fs::read_dir(folder).expect("the cases");
    let paths = files.map(|file| file.expect("a file").path());
    let paths = paths.filter(|path| {
        path.extension()
            .is_some_and(|extension| extension == "json")
    });
    let cases = paths.filter_map(|path| {
        let mut case: Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        let members = case.as_object_mut()?;
        members.retain(|name, _| ["events", "probes"].contains(&&**name));
        members.get_mut("probes")?.as_array_mut()?.truncate(1);
        while bytes(&case).len() > MAX_INPUT_BYTES {
            case["events"].as_array_mut()?.pop()?;
        }
        Some(bytes(&case))
    });
    cases.collect()
}

/// The body of an invitation, as JSON.
fn invitation_body(case: &Value) -> Option<Vec<u8>> {
    let (invitation, _) = case["invite"].as_str()?.split_once('.')?;
    let invitation: Value = serde_json::from_slice(&base64url::decode(invitation).ok()?).ok()?;
    Some(bytes(&invitation["body"]))
}

/// Inputs for a short link's blobs in all three forms: sealed, deflated and plain.
fn sealed_invites(case: &Value) -> Vec<Vec<u8>> {
    let code = case["code"].as_str().expect("a code");
    let code: [u8; 32] = base64url::decode_exact(code).expect("32 bytes");
    let key = invite_link_seal_key(&code[..16]);
    let mut inputs = Vec::new();
    for blob in strings(&case["blobs"]) {
        inputs.push([b"\x02", &*blob].concat());
        let blob = std::str::from_utf8(&blob).expect("a text");
        let blob = base64url::decode(blob).expect("base64url");
        let Ok(deflated) = open_bare(&key, &blob) else {
            continue;
        };
        inputs.push([b"\x01", &*deflated].concat());
        if let Ok(body) = decompress_to_vec_zlib_with_limit(&deflated, MAX_INPUT_BYTES) {
            inputs.push([b"\x00", &*body].concat());
        }
    }
    inputs
}

fn vectors(name: &str) -> Value {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/vectors");
    let text = std::fs::read(folder.join(name).with_extension("json")).expect("the vectors");
    serde_json::from_slice(&text).expect("JSON")
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().expect("a list of cases").iter()
}

fn bytes(value: &Value) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn string_bytes(value: &Value) -> Option<Vec<u8>> {
    Some(value.as_str()?.as_bytes().to_vec())
}

/// The field `name` of each case in which it is a string.
fn texts<'a>(cases: &'a Value, name: &'a str) -> impl Iterator<Item = Vec<u8>> + 'a {
    list(cases).filter_map(move |case| string_bytes(&case[name]))
}

/// All strings in `value`, at any depth.
fn strings(value: &Value) -> impl Iterator<Item = Vec<u8>> + use<> {
    let found: Vec<Vec<u8>> = match value {
        Value::String(text) => vec![text.as_bytes().to_vec()],
        Value::Array(list) => list.iter().flat_map(strings).collect(),
        Value::Object(object) => object.values().flat_map(strings).collect(),
        _ => Vec::new(),
    };
    found.into_iter()
}

/// All values in `value` that match `predicate`, at any depth.
fn find_all(value: &Value, predicate: &dyn Fn(&Value) -> bool) -> Vec<Value> {
    let mut found: Vec<Value> = match value {
        Value::Array(list) => list
            .iter()
            .flat_map(|value| find_all(value, predicate))
            .collect(),
        Value::Object(object) => object
            .values()
            .flat_map(|value| find_all(value, predicate))
            .collect(),
        _ => Vec::new(),
    };
    if predicate(value) {
        found.push(value.clone());
    }
    found
}

/// The Negentropy messages that a step or transcript includes in full.
fn negentropy_messages(case: &Value) -> Vec<Vec<u8>> {
    let objects = find_all(case, &|value| value["message"].is_string());
    let messages = objects
        .iter()
        .filter_map(|object| object["message"].as_str());
    messages
        .filter_map(|message| base64url::decode(message).ok())
        .collect()
}

/// Unfragmented, fragmented, control and invalid frames, each in every socket state.
fn frames() -> Vec<Vec<u8>> {
    let frame = |head: u8, payload: &[u8]| {
        let mask = [1, 2, 3, 4];
        let masked = payload
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, mask)| byte ^ mask);
        let mut out = vec![head];
        match u8::try_from(payload.len()) {
            Ok(length @ ..126) => out.push(0x80 | length),
            _ => {
                out.push(0x80 | 126);
                out.extend_from_slice(&(payload.len() as u16).to_be_bytes());
            }
        }
        out.extend_from_slice(&mask);
        out.extend(masked);
        out
    };

    let multibyte = "é".as_bytes();
    let streams = [
        frame(0x82, b"binary"),
        frame(0x81, "té😀xt".as_bytes()),
        [
            frame(0x01, &multibyte[..1]),
            frame(0x89, b"ping"),
            frame(0x80, &multibyte[1..]),
        ]
        .concat(),
        [
            frame(0x02, &[7; 300]),
            frame(0x00, &[8; 200]),
            frame(0x80, &[9; 100]),
        ]
        .concat(),
        [frame(0x02, &[7; 300]), frame(0x80, &[9; 301])].concat(),
        [
            frame(0x8A, b""),
            frame(0x88, &[0x03, 0xE8, b'b', b'y', b'e']),
        ]
        .concat(),
        frame(0x88, &[0x03, 0xED]),
        frame(0xA2, b"reserved"),
        // Compressed messages: two examples of RFC 7692, one over the limit, and dynamic codes.
        frame(0xC1, b"\xf2\x48\xcd\xc9\xc9\x07\x00"),
        [
            frame(0x42, b"\xf2\x48\x05\0\0\0\xff\xff"),
            frame(0x80, b"\xca\xc9\xc9\x07\0"),
        ]
        .concat(),
        frame(0xC2, &miniz_oxide::deflate::compress_to_vec(&[7; 601], 6)),
        frame(
            0xC2,
            &miniz_oxide::deflate::compress_to_vec(
                &(0..400_u32).map(|n| (n * n % 23) as u8).collect::<Vec<_>>(),
                6,
            ),
        ),
        vec![0x82, 0x02, 0, 0],
        vec![0x82, 0xFF, 0, 0, 0, 0, 1, 0, 0, 0, 1, 2, 3, 4],
    ];

    let states = (0..4u8).flat_map(|state| streams.iter().map(move |stream| (state, stream)));
    states
        .map(|(state, stream)| [vec![state | 5 << 2], stream.clone()].concat())
        .collect()
}
