//! The geometry of a subscription's usage plot.

const DAY_SECONDS: u64 = 86_400;

/// The longest and the shortest period that the plot shows.
const MAX_SECONDS: u64 = 90 * DAY_SECONDS;
const MIN_SECONDS: u64 = 7 * DAY_SECONDS;

/// The width and height of the SVG's view box.
const EXTENT: u128 = 1_000;

/// A step chart of bytes over time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plot {
    /// The ends of the time axis, in seconds since 1970.
    pub(super) start: u64,
    pub(super) end: u64,
    /// The largest size between `start` and `end`, in bytes.
    pub(super) peak: u64,
    /// The top of the size axis, a round number of bytes.
    pub(super) top: u64,
    /// SVG path data.
    pub(super) path: String,
}

impl Plot {
    /// Plots `history`, a list of size changes, oldest first. Each is a time and the new size in
    /// bytes. Times, including `now`, are in seconds since 1970. Returns `None` if `history` is
    /// empty.
    pub(super) fn new(history: &[(u64, u64)], now: u64) -> Option<Plot> {
        let end = now.max(history.last()?.0).max(MAX_SECONDS);
        let start = history
            .first()?
            .0
            .clamp(end - MAX_SECONDS, end - MIN_SECONDS);
        let (earlier, changes) = history.split_at(history.partition_point(|(at, _)| *at <= start));
        let initial = earlier.last().map_or(0, |(_, bytes)| *bytes);
        let peak = changes
            .iter()
            .map(|(_, bytes)| *bytes)
            .fold(initial, u64::max);
        let step = 10_u64.pow(peak.max(1_000).ilog10());
        let top = peak.max(1).div_ceil(step).saturating_mul(step);
        let scale = |value: u64, range: u64| u128::from(value) * EXTENT / u128::from(range);
        let y = |bytes| EXTENT - scale(bytes, top);
        let mut path = format!("M0 {}", y(initial));
        for &(at, bytes) in changes {
            path += &format!("H{}V{}", scale(at - start, end - start), y(bytes));
        }
        path += &format!("H{EXTENT}");
        Some(Plot {
            start,
            end,
            peak,
            top,
            path,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(history: &[(u64, u64)]) -> Option<(u64, String)> {
        let history: Vec<_> = history
            .iter()
            .map(|&(day, bytes)| (day * DAY_SECONDS, bytes))
            .collect();
        Plot::new(&history, 200 * DAY_SECONDS).map(|plot| (plot.top, plot.path))
    }

    #[test]
    fn the_last_size_before_the_period_starts_the_line() {
        let expected = (4_000, "M0 750H500V200H1000".to_owned());
        assert_eq!(
            plot(&[(1, 90_000), (50, 1_000), (155, 3_200)]),
            Some(expected)
        );
    }

    #[test]
    fn empty_new_and_future_histories_have_valid_axes() {
        assert_eq!(plot(&[]), None);
        let flat = Some((1_000, "M0 1000H1000V1000H1000".to_owned()));
        assert_eq!(plot(&[(200, 0)]), flat);
        assert_eq!(plot(&[(300, 0)]), flat);
    }
}
