//! Decides whether a cost has grown, from repeated measurements of two builds.

/// The ratio of the medians up to which a cost counts as unchanged.
const TOLERANCE: f64 = 1.1;

/// The measurements of one cost with one build.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Runs {
    pub lowest: f64,
    pub median: f64,
    pub highest: f64,
}

impl Runs {
    /// Panics if there are no `values`.
    pub fn new(mut values: Vec<f64>) -> Runs {
        values.sort_by(f64::total_cmp);
        let last = values.len() - 1;
        Runs {
            lowest: values[0],
            median: values[last / 2].midpoint(values[last.div_ceil(2)]),
            highest: values[last],
        }
    }
}

/// How a cost has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The median has grown by a tenth at most.
    Held,
    /// The median has grown by more, but the runs of the two builds overlap.
    Unclear,
    /// The median has grown by more, and every run cost more than every earlier one.
    Grown,
}

impl Verdict {
    pub fn of(earlier: Runs, current: Runs) -> Verdict {
        if current.median <= TOLERANCE * earlier.median {
            Verdict::Held
        } else if current.lowest <= earlier.highest {
            Verdict::Unclear
        } else {
            Verdict::Grown
        }
    }

    /// Why the comparison fails, and what to do next. Only a cost that has held passes.
    pub fn failure(self) -> Option<&'static str> {
        match self {
            Verdict::Held => None,
            Verdict::Unclear => Some("UNCLEAR: repeat on a quieter machine, or with more --runs"),
            Verdict::Grown => Some("GROWN"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_has_grown_only_beyond_a_tenth_and_beyond_the_spread() {
        let earlier = Runs::new(vec![102.0, 98.0, 100.0]);
        for (current, verdict) in [
            ([50.0, 51.0, 52.0], Verdict::Held),
            ([108.0, 109.0, 110.0], Verdict::Held),
            ([100.0, 900.0, 101.0], Verdict::Held),
            ([130.0, 101.0, 120.0], Verdict::Unclear),
            ([112.0, 103.0, 111.0], Verdict::Grown),
        ] {
            let runs = Runs::new(current.into());
            assert_eq!(Verdict::of(earlier, runs), verdict, "{current:?}");
        }
    }

    #[test]
    fn a_doubled_median_fails_even_if_the_runs_overlap() {
        let earlier = Runs::new(vec![100.0, 100.0, 210.0]);
        let failure = |median| Verdict::of(earlier, Runs::new(vec![median])).failure();
        assert_eq!(failure(105.0), None);
        assert!(failure(200.0).unwrap().starts_with("UNCLEAR: repeat"));
        assert_eq!(failure(220.0), Some("GROWN"));
    }

    #[test]
    fn the_median_of_an_even_count_lies_between_the_middle_runs() {
        assert_eq!(Runs::new(vec![9.0, 1.0, 4.0, 2.0]).median, 3.0);
    }
}
