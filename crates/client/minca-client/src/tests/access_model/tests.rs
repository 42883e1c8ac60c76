//! The prepared states, the steps that are enumerated from each, and the seeds of the random
//! sequences.
//!
//! The clock of the runtime is paused, so that a timeout takes no time.

use super::runner::{check_all_sequences, check_random_sequence, check_sequence};
use super::steps::Action::{
    Assign, Create, Delete, Edit, Join, OpenLink, Recover, Reduce, Restore, RestoreAll, Sync,
};
use super::steps::Change::{CloseInvite, Leave, Remove, Revoke, StepDown, Unassign};
use super::steps::Device::{BobPc, BobTablet, CarolPc, GuestPc, Laptop, Phone};
use super::steps::Mode::{Forced, ForcedNoCutoff, NoCutoff, SkipSync, Unforced};
use super::steps::RoleName::{Admin, Editor, Reader};
use super::steps::Step::{self, EndOutage, ExpireLinks, Lose, On, Outage};
use super::steps::User::Bob;
use crate::network::memory_host::pair::Host::{First, Second};

/// The laptop lacks confirmed writes of the phone and of Bob. Both also have unsent writes. Bob has
/// a new second role.
const UNSENT_WRITES: &[Step] = &[
    On(Laptop, Assign(Bob, Admin)),
    On(Phone, Edit(0)),
    On(Phone, Sync),
    On(Phone, Create),
    On(BobPc, Create),
    On(BobPc, Sync),
    On(BobPc, Create),
    On(BobPc, Edit(1)),
    On(BobPc, Delete(2)),
];

const AFTER_UNSENT_WRITES: &[Step] = &[
    On(Laptop, Reduce(Unassign(Bob, Editor), Unforced)),
    On(CarolPc, Reduce(Remove(Bob), Unforced)),
    On(Laptop, Reduce(Revoke(Phone), Unforced)),
    On(Laptop, Edit(1)),
    On(BobPc, Sync),
    Lose(Phone),
];

/// The hosts have Bob's edits of Alice's and Carol's records. No other device has received those
/// edits.
const DISPLACING_EDITS: &[Step] = &[
    On(Laptop, Assign(Bob, Admin)),
    On(BobPc, Edit(0)),
    On(BobPc, Edit(2)),
    On(BobPc, Sync),
];

const AFTER_DISPLACING_EDITS: &[Step] = &[
    On(Laptop, Reduce(Remove(Bob), SkipSync)),
    On(Laptop, Reduce(Unassign(Bob, Editor), SkipSync)),
    On(Phone, Sync),
    On(CarolPc, Edit(2)),
    Lose(Laptop),
    Outage(First),
];

/// Only the first host has the guest's join and record, and that host is down. The phone has opened
/// the link.
const UNSEEN_JOIN: &[Step] = &[
    On(Phone, OpenLink),
    Outage(Second),
    On(GuestPc, Join),
    On(GuestPc, Create),
    On(GuestPc, Sync),
    Outage(First),
    ExpireLinks,
];

const AFTER_UNSEEN_JOIN: &[Step] = &[
    On(Phone, Sync),
    On(Laptop, Reduce(CloseInvite, Unforced)),
    On(Laptop, Reduce(CloseInvite, Forced)),
    On(Laptop, Reduce(Revoke(Phone), NoCutoff)),
    EndOutage,
];

/// Bob was a reader for a while, which has withdrawn a delete, an edit and a new record. He is an
/// editor again.
const DEMOTION: &[Step] = &[
    On(BobPc, Delete(0)),
    On(BobPc, Edit(1)),
    On(BobPc, Create),
    On(Laptop, Assign(Bob, Reader)),
    On(Laptop, Reduce(Unassign(Bob, Editor), Unforced)),
    On(BobPc, Sync),
    On(Laptop, Assign(Bob, Editor)),
    On(Laptop, Sync),
];

const AFTER_DEMOTION: &[Step] = &[
    On(BobTablet, Recover),
    On(BobTablet, Restore(3)),
    On(BobTablet, RestoreAll),
    On(BobPc, Sync),
    On(BobPc, RestoreAll),
    On(Laptop, Edit(0)),
];

fn max_length() -> usize {
    testkit::sample_or_all(2, 3)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn revoking_a_lost_device_keeps_its_confirmed_writes() {
    let steps = [Lose(Phone), On(Laptop, Reduce(Revoke(Phone), Unforced))];
    check_sequence(UNSENT_WRITES, &steps).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn a_promotion_keeps_offline_writes() {
    let steps = [On(Laptop, Reduce(Unassign(Bob, Editor), Unforced))];
    check_sequence(UNSENT_WRITES, &steps).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_members_edits_leave_no_record_without_a_copy() {
    let steps = [On(Laptop, Reduce(Remove(Bob), SkipSync))];
    check_sequence(DISPLACING_EDITS, &steps).await;
}

#[tokio::test(start_paused = true)]
async fn hidden_content_outlives_the_device_that_made_the_change() {
    let steps = [
        On(Laptop, Reduce(Unassign(Bob, Editor), SkipSync)),
        Lose(Laptop),
        Lose(BobPc),
    ];
    check_sequence(DISPLACING_EDITS, &steps).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn an_expired_link_stays_open_during_an_outage() {
    let steps = [On(Phone, Sync)];
    check_sequence(UNSEEN_JOIN, &steps).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn writes_that_a_demotion_stopped_stay_out_when_the_role_returns() {
    check_sequence(DEMOTION, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_bulk_restore_spares_an_edit_that_followed_the_conflict() {
    let steps = [
        On(BobPc, Edit(0)),
        On(Laptop, Edit(0)),
        On(Laptop, Edit(0)),
        On(Laptop, Sync),
        On(BobPc, Sync),
        On(Laptop, Edit(0)),
        On(Laptop, Sync),
        On(BobPc, Sync),
        On(BobPc, RestoreAll),
    ];
    check_sequence(&[], &steps).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn a_recovered_device_only_offers_its_accounts_withdrawn_work() {
    let steps = [
        On(BobPc, Create),
        On(BobPc, Sync),
        Lose(BobPc),
        On(Laptop, Reduce(Unassign(Bob, Editor), SkipSync)),
        On(BobTablet, Recover),
        On(BobTablet, RestoreAll),
        On(BobTablet, Restore(0)),
    ];
    check_sequence(DISPLACING_EDITS, &steps).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn one_random_sequence() {
    check_random_sequence(UNSENT_WRITES, 0, 30).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn every_reduction_with_every_option() {
    let changes = [Unassign(Bob, Editor), Remove(Bob), Revoke(Phone), StepDown];
    let modes = [Unforced, Forced, SkipSync, NoCutoff, ForcedNoCutoff];
    let mut alphabet = Vec::new();
    for change in changes {
        alphabet.extend(modes.map(|mode| On(Laptop, Reduce(change, mode))));
    }
    for device in [Laptop, BobPc] {
        alphabet.extend([Unforced, Forced].map(|mode| On(device, Reduce(Leave, mode))));
    }
    check_all_sequences(UNSENT_WRITES, &alphabet, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_short_sequences_after_unsent_writes() {
    check_all_sequences(UNSENT_WRITES, AFTER_UNSENT_WRITES, max_length()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_short_sequences_after_displacing_edits() {
    check_all_sequences(DISPLACING_EDITS, AFTER_DISPLACING_EDITS, max_length()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_short_sequences_after_an_unseen_join() {
    check_all_sequences(UNSEEN_JOIN, AFTER_UNSEEN_JOIN, max_length()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_short_sequences_after_a_demotion() {
    check_all_sequences(DEMOTION, AFTER_DEMOTION, max_length()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn long_random_sequences() {
    let count = testkit::sample_or_all(9, 100);
    let starts = [UNSENT_WRITES, DISPLACING_EDITS, UNSEEN_JOIN, DEMOTION];
    for (seed, start) in (1..=count).zip(starts.iter().cycle()) {
        check_random_sequence(start, seed, 50).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_write_below_a_withdrawn_edit_outlasts_a_conflict() {
    // Bob's second edit outranks the phone's write. Carol's last edit outranks a repeat of that
    // write.
    for write in [Edit(2), Delete(2)] {
        let steps = [
            On(BobPc, Edit(2)),
            On(BobPc, Sync),
            On(Laptop, Reduce(Remove(Bob), SkipSync)),
            On(Phone, write),
            On(Phone, Sync),
            On(CarolPc, Edit(2)),
            On(CarolPc, Edit(2)),
            On(CarolPc, Edit(2)),
            On(CarolPc, Edit(2)),
        ];
        check_sequence(DISPLACING_EDITS, &steps).await;
    }
}
