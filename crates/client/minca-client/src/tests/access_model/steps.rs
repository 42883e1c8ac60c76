//! The accounts, devices and steps of the model, and a generator of random steps.

use crate::ReduceOptions;
use crate::network::memory_host::pair::Host;

/// Alice is the founder and an editor. Bob is an editor. Carol is an editor and an admin. The guest
/// starts outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum User {
    Alice,
    Bob,
    Carol,
    Guest,
}

/// The laptop and the phone are Alice's. Bob's tablet lacks the space until he recovers his account
/// on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Device {
    Laptop,
    Phone,
    BobPc,
    CarolPc,
    GuestPc,
    BobTablet,
}

impl Device {
    pub(super) const ALL: [Device; 6] = [
        Device::Laptop,
        Device::Phone,
        Device::BobPc,
        Device::CarolPc,
        Device::GuestPc,
        Device::BobTablet,
    ];

    pub(super) fn user(self) -> User {
        match self {
            Device::Laptop | Device::Phone => User::Alice,
            Device::BobPc | Device::BobTablet => User::Bob,
            Device::CarolPc => User::Carol,
            Device::GuestPc => User::Guest,
        }
    }
}

/// A reader may write nothing, and the others every record. An admin may also remove members and
/// take their roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RoleName {
    Editor,
    Admin,
    Reader,
}

impl RoleName {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            RoleName::Editor => "editor",
            RoleName::Admin => "admin",
            RoleName::Reader => "reader",
        }
    }
}

/// A reduction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Remove(User),
    Unassign(User, RoleName),
    StepDown,
    /// Revokes the key that this device has now.
    Revoke(Device),
    /// Closes the latest link.
    CloseInvite,
    Leave,
}

/// The options of a reduction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Unforced,
    Forced,
    SkipSync,
    NoCutoff,
    ForcedNoCutoff,
}

impl Mode {
    pub(super) fn options(self) -> ReduceOptions {
        ReduceOptions {
            force: matches!(self, Mode::Forced | Mode::ForcedNoCutoff),
            skip_sync: self == Mode::SkipSync,
            withdraw_all_writes: matches!(self, Mode::NoCutoff | Mode::ForcedNoCutoff),
            ..ReduceOptions::default()
        }
    }

    /// Returns whether the user has accepted that the reduction withdraws confirmed versions.
    pub(super) fn accepts_loss(self) -> bool {
        !matches!(self, Mode::Unforced | Mode::NoCutoff)
    }
}

/// What a user does on a device. A number selects a record by the order of creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Edit(usize),
    Delete(usize),
    Sync,
    Assign(User, RoleName),
    Reduce(Change, Mode),
    OpenLink,
    /// Joins with the latest link.
    Join,
    /// Gives Bob's tablet the space's keys and an empty database, and syncs it.
    Recover,
    /// Restores a record's last lost edit.
    Restore(usize),
    /// Restores each record's last lost edit that has no risk.
    RestoreAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    On(Device, Action),
    /// The links that the latest link's device knows expire. That device's next sync closes them.
    ExpireLinks,
    /// This host fails, and the other one returns.
    Outage(Host),
    EndOutage,
    Lose(Device),
}

/// A SplitMix64 generator, so that a seed gives the same steps with any version of the
/// dependencies.
pub(super) struct RandomSteps(pub(super) u64);

impl RandomSteps {
    pub(super) fn step(&mut self) -> Step {
        let device = self.pick(&Device::ALL);
        let founder = self.pick(&[Device::Laptop, Device::Phone]);
        let user = self.pick(&[User::Bob, User::Bob, User::Carol, User::Guest]);
        let role = self.pick(&[RoleName::Editor, RoleName::Admin, RoleName::Reader]);
        match self.below(110) {
            0..6 => Step::On(device, Action::Create),
            6..30 => Step::On(device, Action::Edit(self.below(4))),
            30..34 => Step::On(device, Action::Delete(self.below(5))),
            34..62 => Step::On(device, Action::Sync),
            62..68 => Step::On(founder, Action::Assign(user, role)),
            68..82 => self.reduction(founder, user, role),
            82..85 => Step::On(founder, Action::OpenLink),
            85..90 => Step::On(self.pick(&[Device::GuestPc, Device::BobPc]), Action::Join),
            90..92 => Step::ExpireLinks,
            92..95 => Step::Outage(self.pick(&[Host::First, Host::Second])),
            95..99 => Step::EndOutage,
            99..103 => Step::On(Device::BobTablet, Action::Recover),
            103..106 => Step::On(device, Action::Restore(self.below(5))),
            106..109 => Step::On(device, Action::RestoreAll),
            _ => Step::Lose(device),
        }
    }

    fn reduction(&mut self, founder: Device, user: User, role: RoleName) -> Step {
        let admin = self.pick(&[founder, founder, Device::CarolPc]);
        let (device, change) = match self.below(16) {
            0..7 => (admin, Change::Unassign(user, role)),
            7..10 => (admin, Change::Remove(user)),
            10..13 => {
                let target = self.pick(&[Device::Laptop, Device::Phone]);
                (founder, Change::Revoke(target))
            }
            13 => (founder, Change::StepDown),
            14 => (founder, Change::CloseInvite),
            _ => (self.pick(&Device::ALL), Change::Leave),
        };
        let mode = match self.below(10) {
            0..3 => Mode::Unforced,
            3..5 => Mode::Forced,
            5..8 => Mode::SkipSync,
            8 => Mode::NoCutoff,
            _ => Mode::ForcedNoCutoff,
        };
        Step::On(device, Action::Reduce(change, mode))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }
}
