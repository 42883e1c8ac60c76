//! A model of one balance, in millionths of a dollar. It shares no code with `billing`.

const GRACE_SECONDS: i64 = 30 * 86_400;

/// The content of a ledger entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The charge per second from now on.
    Rate(i64),
    /// A ledger key, and the amount that it adds or removes.
    Money(String, i64),
}

#[derive(Default)]
struct Model {
    balance: i64,
    rate: i64,
    overdraft: i64,
    net_paid: i64,
    /// 0 once the balance has lapsed.
    grace_left: i64,
    /// The overdraft and grace that a reinstatement can restore.
    full_overdraft: i64,
    unexpired_grace: i64,
}

/// The balance at `now`, given all changes in order, each with its time.
pub(super) fn balance(history: &[(u64, Change)], now: u64) -> i64 {
    let mut model = Model::default();
    let mut previous = 0;
    for (at, change) in history {
        model.charge((at - previous) as i64);
        previous = *at;
        match *change {
            Change::Rate(rate) => model.rate = rate,
            Change::Money(ref key, amount) if key.ends_with(":reinstated") => {
                model.reinstate(amount)
            }
            Change::Money(_, amount) => model.add(amount),
        }
    }
    model.charge((now - previous) as i64);
    model.balance
}

impl Model {
    fn charge(&mut self, seconds: i64) {
        let funded = match (self.balance, self.rate) {
            (..=0, _) => 0,
            (_, 0) => seconds,
            (balance, rate) => (balance + rate - 1) / rate,
        };
        self.unexpired_grace -= (seconds - funded).max(0);
        let billed = seconds.min(funded + self.grace_left);
        let available = (self.balance + self.overdraft).max(0);
        self.balance -= available.min(billed * self.rate);
        self.grace_left -= (billed - funded).max(0);
        if self.balance + self.overdraft <= 0 {
            self.grace_left = 0;
        }
    }

    fn add(&mut self, amount: i64) {
        self.balance += amount;
        self.net_paid += amount;
        self.full_overdraft = match (amount, self.grace_left) {
            (..0, _) => self.full_overdraft,
            (_, 0) => self.balance.max(0),
            _ => self.full_overdraft.max(amount),
        };
        self.overdraft = match (amount, self.grace_left) {
            (..0, _) => self.overdraft.min(self.net_paid.max(0)),
            (_, 0) => self.balance.max(0),
            _ => self.overdraft.max(amount),
        };
        if self.balance > 0 {
            (self.grace_left, self.unexpired_grace) = (GRACE_SECONDS, GRACE_SECONDS);
        }
    }

    fn reinstate(&mut self, amount: i64) {
        let full = self.full_overdraft;
        self.add(amount);
        self.full_overdraft = self.full_overdraft.max(full);
        self.overdraft = self.overdraft.max(full.min(self.net_paid));
        if self.balance + self.overdraft > 0 {
            self.grace_left = self.unexpired_grace.max(0);
        }
    }
}
