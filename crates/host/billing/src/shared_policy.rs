//! The policy in force, which follows from the settings, the commitments and the closing.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::closing::Closing;
use crate::commitments::Commitments;
use crate::policy::Policy;
use crate::price::Price;

/// The policy in force, which can change while the host runs. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedPolicy(Arc<RwLock<Shared>>);

/// The policy in force at one moment, and how much of it this process could read.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// See [`SharedPolicy::get`].
    pub policy: Arc<Policy>,
    /// See [`SharedPolicy::is_price_known`].
    pub is_price_known: bool,
    /// See [`SharedPolicy::is_closing_known`].
    pub is_closing_known: bool,
}

#[derive(Debug)]
struct Shared {
    settings: Arc<Policy>,
    commitments: Option<Commitments>,
    /// Whether the latest read of the stored commitments found them damaged.
    is_damaged: bool,
    /// `None` if the stored decision is damaged, and was never read.
    closing: Option<Closing>,
    has_read_closing: bool,
    in_force: Arc<Policy>,
    is_closed: bool,
}

impl Shared {
    fn update(&mut self) {
        self.in_force = Arc::new(self.apply(&self.settings));
    }

    fn apply(&self, settings: &Policy) -> Policy {
        let policy = match &self.commitments {
            Some(commitments) => commitments.apply(settings),
            None => settings.clone(),
        };
        match self.closing {
            Some(closing) if closing != Closing::default() => closing.apply(policy),
            _ => policy,
        }
    }
}

impl SharedPolicy {
    /// The policy at this moment.
    pub fn get(&self) -> Arc<Policy> {
        Arc::clone(&self.read().in_force)
    }

    /// The settings on which the processes agree. Some may not be in force yet.
    pub fn settings(&self) -> Arc<Policy> {
        Arc::clone(&self.read().settings)
    }

    /// Replaces the settings for all clones.
    pub fn set(&self, settings: Policy) {
        let mut shared = self.write();
        shared.settings = Arc::new(settings);
        shared.update();
    }

    /// Replaces the commitments for all clones. Without any, the settings are in force.
    pub fn set_commitments(&self, commitments: Option<Commitments>) {
        let mut shared = self.write();
        shared.is_damaged = false;
        if shared.commitments != commitments {
            shared.commitments = commitments;
            shared.update();
        }
    }

    /// Records that the stored commitments are damaged. Any that were read earlier stay in force.
    pub fn set_commitments_damaged(&self) {
        self.write().is_damaged = true;
    }

    /// Replaces the decision on closing down for all clones. `None` means that it is damaged, and
    /// keeps any that was read earlier.
    pub fn set_closing(&self, closing: Option<Closing>) {
        let mut shared = self.write();
        if shared.closing != closing && (closing.is_some() || !shared.has_read_closing) {
            shared.closing = closing;
            shared.update();
        }
        shared.has_read_closing |= closing.is_some();
    }

    /// False if a decision on closing down is stored, but this process has never been able to read
    /// it. The process must then resume neither charges nor payments.
    pub fn is_closing_known(&self) -> bool {
        self.read().closing.is_some()
    }

    /// False if a price is stored, but this process has never been able to read it. The policy then
    /// has the settings' price, which may be a rise that is not due. So the process must change no
    /// rate, start no notice and stop no service. Also false unless [`Self::is_closing_known`].
    pub fn is_price_known(&self) -> bool {
        self.snapshot().is_price_known
    }

    /// The policy at this moment, with what is known about it.
    pub fn snapshot(&self) -> Snapshot {
        let shared = self.read();
        let has_price =
            !shared.is_damaged || shared.commitments.is_some() || shared.settings.is_free;
        Snapshot {
            policy: Arc::clone(&shared.in_force),
            is_price_known: shared.closing.is_some() && has_price,
            is_closing_known: shared.closing.is_some(),
        }
    }

    /// What a process with the settings `own` offers newcomers: those settings, with the price in
    /// force, and without an approval that is delayed.
    pub fn offer(&self, own: &Policy) -> Policy {
        let shared = self.read();
        let mut offer = shared.apply(own);
        if offer.pricing.is_some() && shared.in_force.pricing.is_some() {
            offer = Price::of(&shared.in_force).set_in(offer);
        }
        offer
    }

    /// Whether the price in the settings `own` is the one on offer, so that a text in those settings
    /// can be trusted to describe it.
    pub fn is_offered(&self, own: &Policy) -> bool {
        Price::of(&self.offer(own)) == Price::of(own)
    }

    /// Whether sign-ups were closed when this process last looked. Only pages may rely on it.
    pub fn is_closed(&self) -> bool {
        self.read().is_closed
    }

    /// Sets the result of [`SharedPolicy::is_closed`].
    pub fn set_closed(&self, is_closed: bool) {
        self.write().is_closed = is_closed;
    }

    fn read(&self) -> RwLockReadGuard<'_, Shared> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Shared> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<Policy> for SharedPolicy {
    fn from(policy: Policy) -> SharedPolicy {
        let settings = Arc::new(policy);
        SharedPolicy(Arc::new(RwLock::new(Shared {
            in_force: Arc::clone(&settings),
            settings,
            commitments: None,
            is_damaged: false,
            closing: Some(Closing::default()),
            has_read_closing: false,
            is_closed: false,
        })))
    }
}
