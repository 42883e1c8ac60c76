//! Declares a struct of metrics, in which each metric is written once.

/// Declares a struct, and its function `register(&Registry)`.
///
/// - `field: Type = "name" { label: VALUES, other_label }` is a [`Metric`](crate::Metric), and its
///   doc comment is its help text. `VALUES` are the [known values](crate::Label) of a label.
/// - `field: Type => expression` is any other field. The expression can use `?`, the earlier
///   fields, and the registry by the name that follows `in`.
/// - `then Self::method;` after the struct calls that method once the metrics are registered.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident in $registry:ident {$(
            $(#[doc = $help:literal])*
            $field_visibility:vis $field:ident: $type:ty
            $(= $metric:literal $({ $($labels:tt)+ })?)?
            $(=> $value:expr)?,
        )+}
        $(then $finish:path;)?
    ) => {
        $(#[$attribute])*
        $visibility struct $name {
            $($(#[doc = $help])* $field_visibility $field: $type,)+
        }

        impl $name {
            /// Creates and registers the metrics. Fails if a name is already registered.
            $visibility fn register($registry: &$crate::Registry) -> prometheus::Result<Self> {
                $(let $field: $type = $crate::metrics!(
                    @field $registry [$($help)*] $(= $metric $($($labels)+)?)? $(=> $value)?
                );)+
                let metrics = Self { $($field,)+ };
                $($finish(&metrics);)?
                Ok(metrics)
            }
        }
    };
    (
        @field $registry:ident [$($help:literal)+]
        = $name:literal $($label:ident $(: $values:expr)?),* $(,)?
    ) => {
        $crate::Metric::register(
            $registry,
            $name,
            // Each line of a doc comment begins with a space.
            concat!($($help),+).trim_ascii_start(),
            &[$((stringify!($label), $crate::metrics!(@values $($values)?))),*],
        )?
    };
    (@field $registry:ident $help:tt => $value:expr) => { $value };
    (@values) => { &[] };
    (@values $values:expr) => { &$values[..] };
}

#[cfg(test)]
mod tests {
    use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, TextEncoder};

    use crate::Registry;

    metrics! {
        struct Example in registry {
            /// A help text
            /// of two lines.
            calls: IntCounterVec = "calls_total" { type: ["a", "b"], result: ["ok"] },
            /// Has no series until its first use.
            open: IntGaugeVec = "open" { cause },
            first: IntCounter => calls.with_label_values(&["a", "ok"]),
        }
        then Self::start;
    }

    impl Example {
        fn start(&self) {
            self.first.inc();
            self.calls.with_label_values(&["b", "ok"]).inc_by(2);
        }
    }

    #[test]
    fn a_declaration_gives_the_name_the_help_and_the_first_series() {
        let registry = Registry::new();
        let example = Example::register(&registry).unwrap();
        let text = TextEncoder::new().encode_to_string(&registry.gather());
        assert_eq!(
            text.unwrap(),
            "# HELP calls_total A help text of two lines.\n\
             # TYPE calls_total counter\n\
             calls_total{result=\"ok\",type=\"a\"} 1\n\
             calls_total{result=\"ok\",type=\"b\"} 2\n"
        );

        example.open.with_label_values(&["any"]).inc();
        assert_eq!(registry.gather().len(), 2);
        assert!(Example::register(&registry).is_err());
    }
}
