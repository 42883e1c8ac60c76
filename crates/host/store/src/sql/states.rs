//! Names for the SQL conditions on the state of a row. Use them in `concat!`, with the table's
//! alias as an optional first argument: `file_is!(Stored)` or `file_is!(f, Stored)`.
//!
//! Do not rewrite a condition as an equivalent one. A query planner may use a partial index only if
//! the statement repeats the index's condition.

/// The value of `files.stage` for a [`Stage`](super::commit::files::Stage).
macro_rules! file_stage {
    (ToFetch) => {
        "0"
    };
    (Stored) => {
        "1"
    };
    (WrongSize) => {
        "2"
    };
    (Dropped) => {
        "3"
    };
    (Deleting) => {
        "4"
    };
}
pub(in crate::sql) use file_stage;

/// An SQL condition: whether a row of `files` is in one [`Stage`](super::commit::files::Stage), or
/// in one of the groups of stages below.
macro_rules! file_is {
    // Equivalent to `Deleting`, but lets the planner use the index `files_to_delete`.
    ($table:ident, DeletingByIndex) => {
        concat!(
            stringify!($table),
            ".stage >= 3 AND ",
            stringify!($table),
            ".stage <> 3"
        )
    };
    ($table:ident, $state:ident) => {
        concat!(
            stringify!($table),
            ".",
            $crate::sql::states::file_is!($state)
        )
    };
    (ToFetchOrStored) => {
        "stage < 2"
    };
    // `Dropped` or `Deleting`. This is the condition of the index `files_to_delete`.
    (ToDelete) => {
        "stage >= 3"
    };
    ($stage:ident) => {
        concat!("stage = ", $crate::sql::states::file_stage!($stage))
    };
}
pub(in crate::sql) use file_is;

/// An SQL condition on the kind of a row of `decisions`. See
/// [`DecisionKey`](crate::model::DecisionKey).
macro_rules! decision_is {
    ($table:ident, $kind:ident) => {
        concat!(
            stringify!($table),
            ".",
            $crate::sql::states::decision_is!($kind)
        )
    };
    (AccountSuspension) => {
        "kind = 0"
    };
    (SubscriptionSuspension) => {
        "kind = 4"
    };
    (Admission) => {
        "kind = 5"
    };
    // Any of the three kinds above.
    (AboutAccountOrSubscription) => {
        "kind IN (0, 4, 5)"
    };
}
pub(in crate::sql) use decision_is;

/// An SQL condition on the [`IngestMode`](rows::IngestMode) of a row of `spaces`. The table's alias
/// is required.
macro_rules! ingest_mode_is {
    ($table:ident, SystemOnly) => {
        concat!(stringify!($table), ".ingest_mode = 1")
    };
    ($table:ident, All) => {
        concat!(stringify!($table), ".ingest_mode <> 1")
    };
}
pub(in crate::sql) use ingest_mode_is;

/// An SQL condition: whether a row of `passes` retains its space. The pass is either active, or
/// withheld and not yet released.
macro_rules! pass_retains_space {
    () => {
        "(NOT is_waiting OR ended_at IS NOT NULL)"
    };
    ($table:ident) => {
        concat!(
            "(NOT ",
            stringify!($table),
            ".is_waiting OR ",
            stringify!($table),
            ".ended_at IS NOT NULL)"
        )
    };
}
pub(in crate::sql) use pass_retains_space;

#[cfg(test)]
mod tests {
    use rows::IngestMode;

    use crate::model::DecisionKey;
    use crate::sql::commit::files::Stage;
    use crate::sql::operations::hosting::hosting_state::ingest_policy;

    /// Returns the values of `t.column` from 0 to `last` that satisfy `condition`.
    fn matching(column: &str, last: i64, condition: &str) -> Vec<i64> {
        let sql = format!(
            "WITH RECURSIVE t ({column}) AS (
                SELECT 0 UNION ALL SELECT {column} + 1 FROM t WHERE {column} < {last}
            ) SELECT {column} FROM t WHERE {condition}"
        );
        crate::sql::row::all(crate::sqlite::select(crate::sql::dialect::Sql::generated(
            sql,
        )))
        .unwrap()
    }

    #[test]
    fn conditions_on_files_select_the_stages_that_they_name() {
        use Stage::{Deleting, Dropped, Stored, ToFetch, WrongSize};
        let cases: [(&str, &[Stage]); 8] = [
            (file_is!(ToFetch), &[ToFetch]),
            (file_is!(t, Stored), &[Stored]),
            (file_is!(WrongSize), &[WrongSize]),
            (file_is!(Dropped), &[Dropped]),
            (file_is!(Deleting), &[Deleting]),
            (file_is!(t, DeletingByIndex), &[Deleting]),
            (file_is!(ToFetchOrStored), &[ToFetch, Stored]),
            (file_is!(ToDelete), &[Dropped, Deleting]),
        ];
        for (condition, expected) in cases {
            let numbers = matching("stage", 4, condition).into_iter();
            let stages: Vec<_> = numbers.map(|stage| Stage::decode(stage).unwrap()).collect();
            assert_eq!(stages, expected, "{condition}");
        }
    }

    #[test]
    fn conditions_on_decisions_select_the_kinds_that_they_name() {
        let all = [
            DecisionKey::ACCOUNT,
            DecisionKey::SUBSCRIPTION,
            DecisionKey::ADMISSION,
        ];
        let cases: [(&str, &[i64]); 4] = [
            (decision_is!(AccountSuspension), &[DecisionKey::ACCOUNT]),
            (
                decision_is!(SubscriptionSuspension),
                &[DecisionKey::SUBSCRIPTION],
            ),
            (decision_is!(Admission), &[DecisionKey::ADMISSION]),
            (decision_is!(t, AboutAccountOrSubscription), &all),
        ];
        for (condition, expected) in cases {
            assert_eq!(matching("kind", 8, condition), expected, "{condition}");
        }
    }

    #[test]
    fn conditions_on_spaces_select_the_ingest_mode_that_they_name() {
        for (condition, expected) in [
            (ingest_mode_is!(t, SystemOnly), IngestMode::SystemOnly),
            (ingest_mode_is!(t, All), IngestMode::All),
        ] {
            let numbers = matching("ingest_mode", 1, condition).into_iter();
            let modes: Vec<_> = numbers
                .map(|number| ingest_policy(false, number.try_into().unwrap()).mode)
                .collect();
            assert_eq!(modes, [expected], "{condition}");
        }
    }
}
