//! Dynamic thresholds, which let one user take much of an idle pool but never all of it.

/// One user's limit in a shared pool. It shrinks in proportion to the part that others use, so each
/// further heavy user gets less, and light users still fit.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    /// The size of the pool.
    pub capacity: usize,
    /// The user's limit while the pool has no other user.
    pub max: usize,
}

impl Share {
    /// Whether a user that holds `own` units may take another, while other users hold `others`.
    pub fn allows(self, own: usize, others: usize) -> bool {
        let available = self.capacity.saturating_sub(others);
        (own as u128) * (self.capacity as u128) < (self.max as u128) * (available as u128)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_heavy_user_gets_the_same_fraction_of_the_remainder() {
        let share = Share {
            capacity: 900,
            max: 600,
        };
        let mut others = 0;
        for expected in [600, 200, 67, 22, 8, 2, 1, 0] {
            let taken = (0..).take_while(|own| share.allows(*own, others)).count();
            assert_eq!(taken, expected);
            others += taken;
        }
    }
}
