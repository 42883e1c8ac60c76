//! Tests JSON parsing and canonicalization (02 §1) with vectors, properties and a comparison
//! against `serde_json`.

use crate::support::{section, string};
use minca_record::json::{
    self, JsonErrorKind, MAX_MESSAGE_DEPTH, MAX_OPEN_ITEMS, MAX_PARSE_DEPTH, Object, Text, Value,
};
use proptest::prelude::*;

fn parse(text: &str) -> Value {
    json::from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH)
        .unwrap_or_else(|error| panic!("{error} in {text}"))
}

fn canonical(text: &str) -> String {
    String::from_utf8(parse(text).canonical()).expect("a canonical form is UTF-8")
}

#[test]
fn canonical_forms_match_the_record_vectors() {
    let cases = section("records.json", "canonicalJson");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 20);
    for case in cases {
        let expected = string(case, "canonical");
        assert_eq!(
            canonical(string(case, "json")),
            expected,
            "{}",
            string(case, "name")
        );
        assert_eq!(canonical(expected), expected, "{}", string(case, "name"));
    }
}

#[test]
fn canonical_forms_match_the_identity_vectors() {
    let cases = section("identity.json", "canonical");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for case in cases {
        assert_eq!(
            canonical(&case["value"].to_string()),
            string(case, "canonical")
        );
    }
}

#[test]
fn invalid_json_is_rejected() {
    let cases = section("records.json", "notJson");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 11);
    for case in cases {
        let error =
            json::from_slice(string(case, "json").as_bytes(), MAX_MESSAGE_DEPTH).unwrap_err();
        let overflow = error.kind == JsonErrorKind::NumberOverflow;
        assert_eq!(
            overflow,
            string(case, "reason") == "number-overflow",
            "{case}: {error}"
        );
    }
}

#[test]
fn numbers_match_the_vectors() {
    let cases = section("records.json", "numbers");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 67);
    for case in cases {
        let bits = u64::from_str_radix(string(case, "binary64"), 16).unwrap();
        let value = parse(string(case, "json"));
        assert_eq!(value, Value::Number(f64::from_bits(bits)), "{case}");
        assert_eq!(value.as_f64().unwrap().to_bits(), bits, "{case}");
        assert_eq!(
            String::from_utf8(value.canonical()).unwrap(),
            string(case, "canonical")
        );
    }
}

#[test]
fn shortest_form_ties_round_to_even() {
    assert_eq!(canonical("187193646132940.125"), "187193646132940.12");
}

#[test]
fn errors_report_kind_and_offset() {
    let cases: [(&[u8], JsonErrorKind, usize); 24] = [
        (b"", JsonErrorKind::UnexpectedEnd, 0),
        (b" \t\r\n", JsonErrorKind::UnexpectedEnd, 4),
        (b"[1", JsonErrorKind::UnexpectedEnd, 2),
        (b"\"ab", JsonErrorKind::UnexpectedEnd, 3),
        (b"\"a\\", JsonErrorKind::UnexpectedEnd, 3),
        (b"\"\\u00", JsonErrorKind::UnexpectedEnd, 5),
        (b"-", JsonErrorKind::UnexpectedEnd, 1),
        (b"1.", JsonErrorKind::UnexpectedEnd, 2),
        (b"1e+", JsonErrorKind::UnexpectedEnd, 3),
        (b"tru", JsonErrorKind::UnexpectedEnd, 3),
        (b"1 2", JsonErrorKind::Trailing, 2),
        (b"01", JsonErrorKind::Trailing, 1),
        (b"[1e400]", JsonErrorKind::NumberOverflow, 1),
        (b"\"a\xff\"", JsonErrorKind::NotUtf8, 2),
        (b"\"\xed\xa0\x80\"", JsonErrorKind::NotUtf8, 1),
        (
            b"\xef\xbb\xbf1",
            JsonErrorKind::Unexpected {
                expected: "a value",
                found: 0xEF,
            },
            0,
        ),
        (
            b"\x0c1",
            JsonErrorKind::Unexpected {
                expected: "a value",
                found: 0x0C,
            },
            0,
        ),
        (
            b"[1,]",
            JsonErrorKind::Unexpected {
                expected: "a value",
                found: b']',
            },
            3,
        ),
        (
            b"+1",
            JsonErrorKind::Unexpected {
                expected: "a value",
                found: b'+',
            },
            0,
        ),
        (
            b"trux",
            JsonErrorKind::Unexpected {
                expected: "true",
                found: b'x',
            },
            3,
        ),
        (
            b"[1 2]",
            JsonErrorKind::Unexpected {
                expected: "',' or ']'",
                found: b'2',
            },
            3,
        ),
        (
            b"{\"a\":1 2}",
            JsonErrorKind::Unexpected {
                expected: "',' or '}'",
                found: b'2',
            },
            7,
        ),
        (
            b"{\"a\" 1}",
            JsonErrorKind::Unexpected {
                expected: "':'",
                found: b'1',
            },
            5,
        ),
        (
            b"\"\\u00g0\"",
            JsonErrorKind::Unexpected {
                expected: "a hex digit",
                found: b'g',
            },
            5,
        ),
    ];
    for (text, kind, offset) in cases {
        let error = json::from_slice(text, MAX_MESSAGE_DEPTH).unwrap_err();
        assert_eq!(
            (error.kind, error.offset),
            (kind, offset),
            "{}",
            String::from_utf8_lossy(text)
        );
    }
    for text in [
        "{,}",
        "{1:2}",
        "{\"a\":1,}",
        "\"\u{1}\"",
        "\"\\x\"",
        "-a",
        "1.e1",
        "1e",
        ".5",
        "'a'",
        "{\"a\":1",
    ] {
        assert!(
            json::from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).is_err(),
            "{text}"
        );
    }
}

#[test]
fn depth_limit_is_enforced() {
    let nested = |depth: usize| [vec![b'['; depth], vec![b']'; depth]].concat();
    let in_objects =
        |depth: usize| [br#"{"a":"#.repeat(depth), b"1".to_vec(), vec![b'}'; depth]].concat();
    for build in [&nested as &dyn Fn(usize) -> Vec<u8>, &in_objects] {
        for allowed in [0, 1, 5, MAX_MESSAGE_DEPTH] {
            if allowed > 0 {
                assert_eq!(
                    json::from_slice(&build(allowed), allowed).unwrap().depth(),
                    allowed
                );
            }
            let error = json::from_slice(&build(allowed + 1), allowed).unwrap_err();
            assert_eq!(error.kind, JsonErrorKind::TooDeep { allowed });
        }
        let deepest = json::from_slice(&build(MAX_PARSE_DEPTH), usize::MAX).unwrap();
        assert_eq!(deepest.clone(), deepest);
        assert!(json::from_slice(&build(MAX_PARSE_DEPTH + 1), usize::MAX).is_err());
        assert!(json::from_slice(&build(1_000_000), usize::MAX).is_err());
    }
    assert_eq!(json::from_slice(b"1", 0), Ok(Value::Number(1.0)));
}

#[test]
#[ignore = "slow"]
fn open_item_limit_is_enforced_and_fits_the_largest_version() {
    let error = |text: String| {
        json::from_slice(text.as_bytes(), 2)
            .err()
            .map(|error| error.kind)
    };
    let half = "0,".repeat(MAX_OPEN_ITEMS / 2);
    let allowed = MAX_OPEN_ITEMS;
    assert_eq!(
        error(format!("[{half}[{half}0]]")),
        Some(JsonErrorKind::TooMany { allowed })
    );
    // A closed array counts as one element.
    let densest = "0,".repeat(minca_record::version::MAX_VERSION_BYTES / 2);
    assert_eq!(error(format!("[[{half}0],{densest}0]")), None);
}

#[test]
fn values_are_counted_outside_strings_only() {
    for (text, count) in [
        ("0", 1),
        (r#"{"a":[0,0]}"#, 5),
        (r#"["[,:{"]"#, 2),
        (r#"["\",",0]"#, 3),
        (r#"["\\",0,0]"#, 4),
        (r#"[0,"\"#, 3),
    ] {
        assert_eq!(json::count_values(text.as_bytes()), count, "{text}");
    }
}

#[test]
fn a_million_unclosed_containers_are_rejected() {
    assert!(json::from_slice(&vec![b'['; 1_000_000], MAX_MESSAGE_DEPTH).is_err());
    assert!(json::from_slice(&br#"{"":"#.repeat(1_000_000), MAX_MESSAGE_DEPTH).is_err());
}

#[test]
fn only_top_level_members_are_omitted() {
    let value = parse(r#"{"id":1,"b":{"id":2},"signature":3,"a":4,"body":5}"#);
    let object = value.as_object().unwrap();
    let mut out = b">".to_vec();
    object.write_canonical_without(&["id", "signature", "body"], &mut out);
    assert_eq!(out, br#">{"a":4,"b":{"id":2}}"#);
    let mut out = Vec::new();
    object.write_canonical_without(&["id", "signature", "body", "a", "b"], &mut out);
    assert_eq!(out, b"{}");
}

/// A literal implementation of the number format of 02 §1, using the shortest digits from
/// `serde_json`.
fn reference_number(value: f64) -> String {
    if value == 0.0 {
        return "0".into();
    }
    let shortest = serde_json::Value::from(value.abs()).to_string();
    let (mantissa, exponent) = shortest.split_once('e').unwrap_or((&shortest, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let trimmed = all.trim_start_matches('0');
    let leading_zeros = all.len() - trimmed.len();
    let digits = trimmed.trim_end_matches('0');
    let n = whole.len() as i32 - leading_zeros as i32 + exponent.parse::<i32>().unwrap();
    let k = digits.len() as i32;
    let form = if k <= n && n <= 21 {
        format!("{digits}{}", "0".repeat((n - k) as usize))
    } else if 0 < n && n <= 21 {
        format!("{}.{}", &digits[..n as usize], &digits[n as usize..])
    } else if -6 < n && n <= 0 {
        format!("0.{}{digits}", "0".repeat(-n as usize))
    } else {
        let point = if k > 1 { "." } else { "" };
        let sign = if n > 0 { '+' } else { '-' };
        format!(
            "{}{point}{}e{sign}{}",
            &digits[..1],
            &digits[1..],
            (n - 1).abs()
        )
    };
    if value < 0.0 {
        format!("-{form}")
    } else {
        form
    }
}

fn numbers() -> impl Strategy<Value = f64> {
    prop_oneof![
        any::<f64>().prop_filter("finite", |number| number.is_finite()),
        any::<u64>()
            .prop_map(f64::from_bits)
            .prop_filter("finite", |number| number.is_finite()),
        any::<i32>().prop_map(f64::from),
        any::<i64>().prop_map(|whole| whole as f64),
        (any::<i32>(), -30i32..30)
            .prop_map(|(digits, power)| f64::from(digits) * 10f64.powi(power)),
    ]
}

fn texts() -> impl Strategy<Value = Text> {
    let unit = prop_oneof![
        4 => 0x20u16..0x7F,
        1 => 0x00u16..0x20,
        1 => Just(0x22u16),
        1 => Just(0x5Cu16),
        1 => 0xD7F0u16..0xE010,
        1 => 0xFFF0u16..=0xFFFF,
        1 => any::<u16>(),
    ];
    prop_oneof![
        proptest::collection::vec(unit, 0..20).prop_map(|units| Text::from_utf16(&units)),
        ".{0,40}".prop_map(Text::from),
    ]
}

fn values() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        numbers().prop_map(Value::Number),
        texts().prop_map(Value::String),
    ];
    scalar.prop_recursive(5, 40, 6, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..6).prop_map(Value::Array),
            proptest::collection::vec((texts(), inner), 0..6)
                .prop_map(|members| Value::Object(members.into_iter().collect())),
        ]
    })
}

/// `serde_json` values, which cannot contain lone surrogates.
fn serde_values() -> impl Strategy<Value = serde_json::Value> {
    let scalar = prop_oneof![
        Just(serde_json::Value::Null),
        any::<bool>().prop_map(serde_json::Value::from),
        numbers().prop_map(serde_json::Value::from),
        any::<i32>().prop_map(serde_json::Value::from),
        ".{0,20}".prop_map(serde_json::Value::from),
        "[\\x00-\\x7f\"\\\\]{0,20}".prop_map(serde_json::Value::from),
    ];
    scalar.prop_recursive(5, 40, 6, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..6).prop_map(serde_json::Value::Array),
            proptest::collection::vec(("\\PC{0,4}", inner), 0..6)
                .prop_map(|members| serde_json::Value::Object(members.into_iter().collect())),
        ]
    })
}

fn same(ours: &Value, theirs: &serde_json::Value) -> bool {
    match (ours, theirs) {
        (Value::Null, serde_json::Value::Null) => true,
        (Value::Bool(ours), serde_json::Value::Bool(theirs)) => ours == theirs,
        (Value::Number(ours), serde_json::Value::Number(theirs)) => Some(*ours) == theirs.as_f64(),
        (Value::String(ours), serde_json::Value::String(theirs)) => ours.as_str() == Some(theirs),
        (Value::Array(ours), serde_json::Value::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(a, b)| same(a, b))
        }
        (Value::Object(ours), serde_json::Value::Object(theirs)) => {
            ours.len() == theirs.len()
                && theirs
                    .iter()
                    .all(|(name, b)| ours.get(name).is_some_and(|a| same(a, b)))
        }
        _ => false,
    }
}

/// Serializes `value` non-canonically, with reversed members, extra whitespace and escapes.
fn write_noncanonical(value: &Value, out: &mut String) {
    let text = |text: &Text, out: &mut String| {
        out.push('"');
        for unit in text.utf16_units() {
            out.push_str(&format!("\\u{unit:04X}"));
        }
        out.push('"');
    };
    match value {
        Value::String(string) => text(string, out),
        Value::Array(elements) => {
            out.push_str("[ ");
            for (index, element) in elements.iter().enumerate() {
                out.push_str(if index > 0 { "\t,\r" } else { "" });
                write_noncanonical(element, out);
            }
            out.push_str("\n]");
        }
        Value::Object(object) => {
            out.push('{');
            for (index, (name, value)) in object.iter().rev().enumerate() {
                out.push_str(if index > 0 { " , " } else { "" });
                text(name, out);
                out.push_str(" : ");
                write_noncanonical(value, out);
            }
            out.push_str(" } ");
        }
        scalar => out.push_str(&String::from_utf8(scalar.canonical()).unwrap()),
    }
}

proptest! {
    #[test]
    fn canonical_form_round_trips(value in values()) {
        let form = value.canonical();
        let reparsed = json::from_slice(&form, MAX_MESSAGE_DEPTH).unwrap();
        prop_assert_eq!(&reparsed, &value);
        prop_assert_eq!(reparsed.canonical(), form);
    }

    #[test]
    fn formatting_does_not_affect_the_canonical_form(value in values()) {
        let mut text = String::new();
        write_noncanonical(&value, &mut text);
        prop_assert_eq!(parse(&text).canonical(), value.canonical());
    }

    #[test]
    fn value_equality_matches_canonical_equality(a in values(), b in values()) {
        prop_assert_eq!(a == b, a.canonical() == b.canonical());
    }

    #[test]
    fn serde_json_output_parses_to_the_same_value(theirs in serde_values()) {
        for text in [serde_json::to_vec(&theirs).unwrap(), serde_json::to_vec_pretty(&theirs).unwrap()] {
            let ours = json::from_slice(&text, MAX_MESSAGE_DEPTH).unwrap();
            prop_assert!(same(&ours, &theirs), "{} parsed as {:?}", theirs, ours);
        }
    }

    #[test]
    fn serde_json_parses_the_canonical_form(theirs in serde_values()) {
        let ours = json::from_slice(theirs.to_string().as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        let reparsed: serde_json::Value = serde_json::from_slice(&ours.canonical()).unwrap();
        prop_assert!(same(&ours, &reparsed), "{} serialized as {}", theirs, reparsed);
    }

    #[test]
    fn number_formatting_matches_the_specification(number in numbers()) {
        prop_assert_eq!(String::from_utf8(Value::Number(number).canonical()).unwrap(), reference_number(number));
    }

    #[test]
    fn number_parsing_matches_the_standard_library(text in "-?(0|[1-9][0-9]{0,24})(\\.[0-9]{1,24})?([eE][+-]?[0-9]{1,2})?") {
        prop_assert_eq!(parse(&text).as_f64().unwrap().to_bits(), text.parse::<f64>().unwrap().to_bits());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in any::<Vec<u8>>(), value in values(), index in any::<prop::sample::Index>()) {
        let _ = json::from_slice(&bytes, MAX_MESSAGE_DEPTH);
        let mut corrupted = value.canonical();
        let index = index.index(corrupted.len());
        corrupted.splice(index..index + 1, bytes.into_iter().take(2));
        if let Ok(value) = json::from_slice(&corrupted, MAX_MESSAGE_DEPTH) {
            prop_assert_eq!(json::from_slice(&value.canonical(), MAX_MESSAGE_DEPTH), Ok(value));
        }
    }

    #[test]
    fn parser_accepts_the_same_input_as_serde_json(text in "[\\[\\]{}:,\" 0-9a-f\\\\ue.+-]{0,12}") {
        let theirs = serde_json::from_str::<serde_json::Value>(&text);
        match (json::from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH), theirs) {
            (Ok(ours), Ok(theirs)) => prop_assert!(same(&ours, &theirs)),
            (Err(_), Err(_)) => {}
            // Only this parser accepts lone surrogates.
            (Ok(_), Err(_)) => prop_assert!(text.contains("\\u")),
            (Err(error), Ok(_)) => prop_assert!(false, "{} refused: {}", text, error),
        }
    }
}

#[test]
fn constructed_object_is_serialized_in_canonical_order() {
    let object = Object::from([
        ("b", Value::from(1u32)),
        ("a", Value::Null),
        ("b", Value::from(true)),
    ]);
    assert_eq!(object.canonical(), br#"{"a":null,"b":true}"#);
}

#[test]
fn value_size_is_as_documented() {
    // The memory bounds documented on `from_slice` depend on these sizes.
    assert_eq!(size_of::<Value>(), 32);
    assert_eq!(size_of::<(Text, Value)>(), 56);
}
