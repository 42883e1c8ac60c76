//! Commands, selectors, patterns and policies (01 §7.3, §7.4).

use crate::support::{list, section, string, to_object, to_value};
use minca_record::command::{covers, is_command};
use minca_record::json::{Object, Text, Value};
use minca_record::policy::{Outcome, Pattern, Policy, PolicyError, Selector};
use proptest::prelude::*;
use serde_json::json;

#[test]
fn command_syntax_matches_the_vectors() {
    let cases = section("identity.json", "commands");
    assert_eq!(
        (list(&cases, "valid").len(), list(&cases, "invalid").len()),
        (11, 20)
    );
    let is_path = |value: &serde_json::Value| to_value(value).as_text().is_some_and(is_command);
    for case in list(&cases, "valid") {
        assert!(is_path(case), "{case}");
    }
    for case in list(&cases, "invalid") {
        assert!(!is_path(case), "{case}");
    }
}

#[test]
fn path_covers_itself_and_its_descendants() {
    let cases = section("identity.json", "commands");
    assert_eq!(list(&cases, "covers").len(), 11);
    for case in list(&cases, "covers") {
        let covered = covers(&string(case, "grant").into(), string(case, "command"));
        assert_eq!(covered, case["covers"].as_bool().unwrap(), "{case}");
    }
}

#[test]
fn selectors_match_the_vectors() {
    let cases = section("identity.json", "selectors");
    assert_eq!(
        (
            list(&cases, "select").len(),
            list(&cases, "illFormed").len()
        ),
        (88, 25)
    );
    let data = to_object(&cases["data"]);
    for case in list(&cases, "select") {
        let selector = Selector::parse(string(case, "selector"));
        assert_eq!(
            selector.is_ok(),
            case["wellFormed"].as_bool().unwrap(),
            "{case}"
        );
        let Ok(selector) = selector else { continue };
        let expected = match case.get("noData") {
            Some(_) => None,
            None => Some(to_value(&case["value"])),
        };
        assert_eq!(selector.select(&data), expected, "{case}");
    }
    for case in list(&cases, "illFormed") {
        let policy = json!([["==", case, 1]]);
        assert!(Policy::from_json(&to_value(&policy)).is_err(), "{case}");
    }
}

#[test]
fn quoted_name_may_contain_a_lone_surrogate() {
    let parse = |text: &str| minca_record::json::from_slice(text.as_bytes(), 4).unwrap();
    let policy = Policy::from_json(&parse(r#"[["==", ".[\"\ud800\"]", 1]]"#)).unwrap();
    assert!(policy.holds(parse(r#"{"\ud800": 1}"#).as_object().unwrap()));
    assert!(Policy::from_json(&parse(r#"[["==", ".\ud800", 1]]"#)).is_err());
}

#[test]
fn patterns_match_the_vectors() {
    let cases = section("identity.json", "like");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 29);
    for case in cases {
        let pattern = Pattern::new(&string(case, "pattern").into());
        assert_eq!(
            pattern.matches(&string(case, "text").into()),
            case["matches"].as_bool().unwrap(),
            "{case}"
        );
    }
}

#[test]
fn policy_syntax_matches_the_vectors() {
    let cases = section("identity.json", "policies");
    assert_eq!(
        (
            list(&cases, "wellFormed").len(),
            list(&cases, "illFormed").len()
        ),
        (13, 27)
    );
    for case in list(&cases, "wellFormed") {
        assert!(Policy::from_json(&to_value(case)).is_ok(), "{case}");
    }
    for case in list(&cases, "illFormed") {
        assert!(Policy::from_json(&to_value(case)).is_err(), "{case}");
    }
}

#[test]
fn policy_limits_are_enforced() {
    let cases = section("identity.json", "policies");
    let cases = list(&cases["limits"], "cases");
    assert_eq!(cases.len(), 7);
    for case in cases {
        let leaf = json!(["==", ".a", 1]);
        let (statement, limit_error) = match (case.get("nested"), case.get("many")) {
            (Some(nested), None) => {
                let nots = nested.as_u64().unwrap() - 1;
                (
                    (0..nots).fold(leaf, |inner, _| json!(["not", inner])),
                    PolicyError::TooDeep,
                )
            }
            (None, Some(many)) => {
                let statements = vec![leaf; many.as_u64().unwrap() as usize];
                (json!(["or", statements]), PolicyError::TooMany)
            }
            _ => panic!("an unknown limit: {case}"),
        };
        let error = Policy::from_json(&to_value(&json!([statement]))).err();
        let expected = (!case["wellFormed"].as_bool().unwrap()).then_some(limit_error);
        assert_eq!(error, expected, "{case}");
    }
}

#[test]
fn statement_outcomes_match_the_vectors() {
    let cases = section("identity.json", "policies");
    assert_eq!(list(&cases, "cases").len(), 67);
    let mut unreadable_cases = 0;
    for case in list(&cases, "cases") {
        let policy = Policy::from_json(&to_value(&case["policy"])).unwrap();
        let arguments = to_object(&case["args"]);
        let outcomes: Vec<&str> = policy
            .outcomes(&arguments)
            .into_iter()
            .map(|outcome| match outcome {
                Outcome::True => "true",
                Outcome::False => "false",
                Outcome::NoData => "no data",
            })
            .collect();
        assert_eq!(json!(outcomes), case["outcomes"], "{case}");
        assert_eq!(
            policy.holds(&arguments),
            case["holds"].as_bool().unwrap(),
            "{case}"
        );
        if let Some(unreadable) = case.get("unreadable") {
            assert_eq!(*unreadable, json!(["body"]));
            let mut without = arguments.clone();
            without.remove("body");
            for arguments in [arguments, without] {
                assert_eq!(
                    policy.holds_without_body(&arguments),
                    case["holdsUnread"].as_bool().unwrap(),
                    "{case}"
                );
            }
            unreadable_cases += 1;
        }
    }
    assert_eq!(unreadable_cases, 12);
}

#[test]
fn adversarial_patterns_match_in_linear_time() {
    let text = Text::from("a".repeat(1_000_000));
    let pattern = Pattern::new(&Text::from(format!(
        "*{}b*{}c",
        "a".repeat(300_000),
        "a".repeat(300_000)
    )));
    assert!(!pattern.matches(&text));
    let many_stars = Pattern::new(&Text::from("*a".repeat(500_000)));
    assert!(many_stars.matches(&text));
    assert_eq!(Pattern::new(&"a***b".into()), Pattern::new(&"a*b".into()));
}

#[test]
fn weight_counts_statements_and_selector_steps() {
    let weight =
        |policy: serde_json::Value| Policy::from_json(&to_value(&policy)).unwrap().weight();
    assert_eq!(weight(json!([])), 0);
    assert_eq!(weight(json!([["==", ".", 1]])), 1);
    assert_eq!(
        weight(json!([["==", ".a[0][]", 1], ["not", ["like", ".a?", ""]]])),
        4 + 1 + 2
    );
    let inner = json!(["and", [["<", ".b", 1], ["or", []]]]);
    assert_eq!(
        weight(json!([
            ["any", ".a.b", inner],
            ["all", ".", ["!=", ".", 1]]
        ])),
        3 + 1 + 2 + 1 + 2
    );
}

/// A literal, backtracking implementation of the pattern rule.
fn reference_matches(pattern: &[char], text: &[char]) -> bool {
    match pattern {
        [] => text.is_empty(),
        ['\\', '*', rest @ ..] => text.first() == Some(&'*') && reference_matches(rest, &text[1..]),
        ['*', rest @ ..] => {
            (0..=text.len()).any(|skipped| reference_matches(rest, &text[skipped..]))
        }
        [character, rest @ ..] => {
            text.first() == Some(character) && reference_matches(rest, &text[1..])
        }
    }
}

/// Command arguments, optionally with a body. Most generated selectors find a value in them.
fn arguments() -> impl Strategy<Value = Object> {
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (0u32..3).prop_map(Value::from),
        "[ab]{0,2}".prop_map(Value::from),
    ];
    let value = scalar.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            proptest::collection::vec(("[ab]", inner), 0..3)
                .prop_map(|members| Value::from(members.into_iter().collect::<Object>())),
        ]
    });
    (value.clone(), value.clone(), proptest::option::of(value)).prop_map(|(a, b, body)| {
        let mut arguments = Object::from([("a", a), ("b", b)]);
        if let Some(body) = body {
            arguments.insert("body", body);
        }
        arguments
    })
}

fn statements() -> impl Strategy<Value = serde_json::Value> {
    let selector = prop_oneof![
        Just("."),
        Just(".a"),
        Just(".b"),
        Just(".a.b"),
        Just(".a[0]"),
        Just(".a[-1]?"),
        Just(".[]"),
        Just(".[][1:]"),
        Just(".b[]"),
        Just(".body"),
        Just(".body.a"),
        Just(".body.a?"),
        Just(".[\"body\"][]"),
    ];
    let leaf =
        (selector.clone(), 0u32..3, "[ab*\\\\]{0,3}").prop_flat_map(|(selector, number, text)| {
            prop_oneof![
                Just(json!(["==", selector, number])),
                Just(json!(["!=", selector, text])),
                Just(json!(["==", selector, null])),
                Just(json!([">=", selector, number])),
                Just(json!(["like", selector, text])),
            ]
        });
    leaf.prop_recursive(3, 12, 3, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..3).prop_map(|list| json!(["and", list])),
            proptest::collection::vec(inner.clone(), 0..3).prop_map(|list| json!(["or", list])),
            inner.clone().prop_map(|inner| json!(["not", inner])),
            (selector.clone(), inner.clone())
                .prop_map(|(selector, inner)| json!(["all", selector, inner])),
            (selector.clone(), inner).prop_map(|(selector, inner)| json!(["any", selector, inner])),
        ]
    })
}

/// Reverses the operands of every `and` and `or`.
fn reverse_operands(statement: &serde_json::Value) -> serde_json::Value {
    match statement.as_array().map(Vec::as_slice) {
        Some([operator, parts]) if parts[0].is_array() && operator != "not" => {
            let parts: Vec<_> = parts
                .as_array()
                .unwrap()
                .iter()
                .rev()
                .map(reverse_operands)
                .collect();
            json!([operator, parts])
        }
        Some([operator, inner]) if operator == "not" => json!([operator, reverse_operands(inner)]),
        _ => statement.clone(),
    }
}

proptest! {
    #[test]
    fn patterns_match_the_reference_implementation(pattern in "[ab*\\\\é😀]{0,12}", text in "[ab*\\\\é😀]{0,10}") {
        let chars = |text: &str| text.chars().collect::<Vec<_>>();
        prop_assert_eq!(
            Pattern::new(&pattern.as_str().into()).matches(&text.as_str().into()),
            reference_matches(&chars(&pattern), &chars(&text))
        );
    }

    #[test]
    fn arbitrary_selectors_never_panic(selector in "\\.[.\\[\\]\"?:a0-9\\\\u-]{0,10}", arguments in arguments()) {
        if let Ok(selector) = Selector::parse(&selector) {
            selector.select(&arguments);
        }
    }

    #[test]
    fn operand_order_does_not_matter(statement in statements(), arguments in arguments()) {
        let outcome = |statement: &serde_json::Value| {
            Policy::from_json(&to_value(&json!([statement]))).unwrap().outcomes(&arguments)
        };
        prop_assert_eq!(outcome(&statement), outcome(&reverse_operands(&statement)));
    }

    #[test]
    fn double_negation_changes_nothing(statement in statements(), arguments in arguments()) {
        let twice = json!(["not", ["not", statement]]);
        let outcome = |statement: &serde_json::Value| {
            Policy::from_json(&to_value(&json!([statement]))).unwrap().outcomes(&arguments)
        };
        prop_assert_eq!(outcome(&twice), outcome(&statement));
    }

    /// A peer that cannot read the body must accept every write that a peer with the body accepts,
    /// and its verdict does not depend on the body.
    #[test]
    fn blind_evaluation_accepts_whatever_full_evaluation_accepts(statement in statements(), arguments in arguments()) {
        let policy = Policy::from_json(&to_value(&json!([statement]))).unwrap();
        if policy.holds(&arguments) {
            prop_assert!(policy.holds_without_body(&arguments));
        }
        let mut other = arguments.clone();
        other.insert("body", "another body");
        prop_assert_eq!(policy.holds_without_body(&arguments), policy.holds_without_body(&other));
    }
}
