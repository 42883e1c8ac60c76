//! Parses and evaluates `[policy, arguments]` or `[selector, arguments]`.

use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_record::policy::{BODY_ARGUMENT, Outcome, Policy, Selector};

/// Limit on the evaluation cost per input, which is the policy's weight times the input size.
const MAX_COST: usize = 1 << 22;

/// Checks one input.
pub fn run(data: &[u8]) {
    // Also try the input as a bare selector, which is easier to mutate than one in a JSON string.
    if let Ok(text) = std::str::from_utf8(data) {
        let _ = Selector::parse(text);
    }
    let Ok(value) = from_slice(data, MAX_MESSAGE_DEPTH) else {
        return;
    };
    let Some([expression, Value::Object(arguments)]) = value.as_array() else {
        return;
    };
    if let Some(Ok(selector)) = expression.as_str().map(Selector::parse) {
        let found = selector.select(arguments);
        assert_eq!(found, selector.select(arguments));
        return;
    }
    let Ok(policy) = Policy::from_json(expression) else {
        return;
    };
    assert_eq!(Policy::from_json(expression).as_ref(), Ok(&policy));
    if policy.weight().saturating_mul(data.len()) > MAX_COST {
        return;
    }
    let outcomes = policy.outcomes(arguments);
    let all_true = outcomes.iter().all(|outcome| *outcome == Outcome::True);
    assert_eq!(policy.holds(arguments), all_true);
    // Evaluation without access to the body must not depend on the body.
    let mut without = arguments.clone();
    without.remove(BODY_ARGUMENT);
    let blind = policy.holds_without_body(arguments);
    assert_eq!(
        blind,
        policy.holds_without_body(&without),
        "the unreadable argument must not affect the result"
    );
}
