//! What every kind of store does alike. Each check starts from an empty store.

pub(crate) mod audit;
pub(crate) mod batches;
pub(crate) mod behind;
pub(crate) mod cluster;
pub(crate) mod compacting;
pub(crate) mod control;
pub(crate) mod deleting;
pub(crate) mod explaining;
pub(crate) mod files;
pub(crate) mod files_model;
pub(crate) mod holding;
pub(crate) mod hosting;
pub(crate) mod leases;
pub(crate) mod listing;
pub(crate) mod maintenance;
pub(crate) mod model;
pub(crate) mod narrowing;
pub(crate) mod own;
pub(crate) mod passes;
pub(crate) mod proving;
pub(crate) mod random;
pub(crate) mod readers;
pub(crate) mod reading;
pub(crate) mod reasons_model;
pub(crate) mod restoring;
pub(crate) mod room;
pub(crate) mod segments;
pub(crate) mod spaces;
pub(crate) mod subscriptions;
pub(crate) mod suspending;

use std::time::Duration;

use minca_record::content_id::ContentId;
use store::{AuditTrail, Holder, HostingStore, Lease, NewSpace, Store, TakeLease};

/// Makes a test of every check, against stores that `$new_store` gives.
#[macro_export]
macro_rules! conformance_tests {
    ($new_store:path: $($module:ident::$check:ident,)+) => {
        $(#[tokio::test]
        async fn $check() {
            let fresh = $new_store().await;
            $crate::conformance::$module::$check(&*fresh.store).await;
            fresh.store.close().await;
        })+
    };
    ($new_store:path) => {
        $crate::conformance_tests! { $new_store:
            leases::a_lease_is_one_holders_until_it_is_given_back,
            leases::a_lease_that_ran_out_goes_to_whoever_asks,
            leases::a_lease_that_ran_out_untaken_can_be_prolonged,
            cluster::workers_register_drain_expire_and_are_taken_over,
            cluster::cluster_changes_notify_but_renewals_and_commits_do_not,
            leases::an_old_term_writes_nothing,
            leases::a_lease_given_back_writes_nothing,
            spaces::a_space_is_carried_once_however_often_it_is_asked_for,
            spaces::a_changed_read_key_raises_the_revision,
            spaces::a_space_no_longer_carried_keeps_its_entries,
            spaces::carried_spaces_come_in_pages_by_digest,
            spaces::facts_about_the_host_are_kept_once,
            batches::a_batch_for_a_space_not_held_is_cut_out,
            batches::batches_that_contradict_what_is_held_are_cut_out_and_the_rest_lands,
            batches::a_stub_is_filled_and_a_body_dropped_and_the_bytes_follow,
            batches::batches_of_one_space_in_one_commit_see_each_other,
            batches::spaces_do_not_see_each_others_versions,
            batches::a_read_key_lands_with_its_batch,
            reading::bodies_come_of_what_is_whole,
            batches::a_note_shared_by_versions_comes_back_with_each,
            reading::what_is_not_held_is_absent,
            reading::a_record_brings_its_current_version_along,
            reading::versions_come_in_the_order_asked_up_to_a_size,
            reading::items_come_by_spans_in_syncs_order,
            reading::runs_come_by_collection_in_the_order_asked,
            reading::opening_gives_the_access_versions_whole,
            random::random_batches_give_what_the_model_gives,
            random::runs_are_cut_when_they_grow_at_the_end_at_the_front_or_inside,
            random::readers_see_whole_commits_and_only_those,
            random::a_commit_that_nobody_waits_for_lands_whole_or_not_at_all,
            audit::a_call_is_noted_before_it_is_made_and_once_it_ended,
            audit::a_call_is_kept_for_a_year_and_forgotten_as_others_come,
            behind::the_bucket_is_behind_by_what_waits_longest_in_the_shards_asked_for,
            behind::files_that_no_device_brings_are_counted_in_the_shards_asked_for,
            compacting::a_dropped_body_makes_a_space_worth_compacting_until_it_is,
            compacting::another_term_that_writes_has_what_was_left_looked_through,
            compacting::two_segments_of_one_counter_are_both_replaced,
            control::changes_stay_in_their_scope_until_completed,
            control::operator_changes_need_no_lease,
            control::a_flush_does_not_answer_a_later_request,
            deleting::a_space_held_no_more_is_deleted_and_others_are_not,
            files::a_file_is_kept_for_as_long_as_a_version_names_it,
            files::files_are_withheld_until_they_are_released,
            files::a_file_put_in_parts_goes_on_where_it_was,
            files::of_two_sizes_of_one_id_one_is_kept,
            files::a_file_that_is_lost_is_fetched_again_once_it_is_deleted,
            files::the_file_wanted_last_comes_first,
            files::a_dropped_file_waits_for_its_cutoff,
            files::the_space_whose_files_wait_longest_to_be_deleted_comes_first,
            files::files_go_with_their_space,
            files::a_space_never_held_has_no_files,
            files::whatever_happens_to_files_gives_what_the_model_gives,
            maintenance::every_write_of_a_stale_leader_is_fenced,
            maintenance::pending_passes_delay_deletions_for_an_hour,
            maintenance::a_rate_limit_is_atomic_refills_and_expires,
            listing::a_space_is_to_be_listed_anew_whenever_its_row_changed,
            listing::what_was_known_from_the_bucket_is_listed_there,
            explaining::what_was_held_is_held_on_until_all_reasons_are_known,
            explaining::nothing_is_given_up_while_somebody_suspended_may_have_asked_for_it,
            explaining::a_carry_space_known_from_a_document_alone_is_read_back,
            holding::what_several_ask_for_is_kept_for_as_long_as_any_of_them_says,
            holding::a_carry_space_is_held_until_the_last_subscription_gives_it_up,
            holding::a_carry_space_that_is_not_given_is_not_attached,
            holding::what_the_operator_held_last_is_kept_for_good,
            holding::a_space_asked_for_while_it_is_deleted_comes_back_empty,
            holding::what_is_taken_in_follows_from_who_asks,
            holding::a_pass_never_changes_the_read_key,
            holding::a_space_is_found_by_the_record_key_of_its_pass,
            narrowing::what_a_space_is_held_for_no_more_is_removed_once_it_need_not_be_kept,
            narrowing::what_is_asked_for_again_is_removed_no_further,
            narrowing::what_a_suspended_account_or_the_operator_asked_for_is_not_removed,
            own::a_space_that_pays_for_itself_is_held_beside_others_reasons,
            own::a_space_is_not_held_by_itself_without_being_given,
            own::its_room_is_told_and_measured_like_a_carry_spaces,
            own::a_space_known_from_its_document_alone_is_read_back,
            passes::a_commit_notes_the_passes_it_writes_where_they_count,
            passes::a_pass_whose_body_comes_is_read_again,
            passes::passes_are_read_again_once_who_may_write_them_changes,
            passes::a_pass_is_written_under_a_current_lease_and_in_an_attached_space,
            reasons_model::whoever_asks_for_what_gives_what_the_model_gives,
            room::room_is_told_by_what_is_stored_and_who_else_asks,
            room::the_time_of_reaching_the_quota_is_kept_until_usage_drops,
            room::files_wait_while_nobody_who_asks_for_a_space_has_room,
            room::what_is_left_for_a_space_is_left_to_who_has_the_most,
            room::what_waits_is_held_once_there_is_room_and_what_is_held_stays,
            room::carry_spaces_that_may_have_no_room_are_to_be_measured,
            suspending::whoever_is_suspended_has_nothing_held_and_nothing_deleted,
            suspending::a_suspended_space_is_as_if_it_were_not_held,
            suspending::everybody_suspended_comes_in_order_by_pages,
            proving::a_tally_says_what_there_is_and_what_waits_for_a_segment,
            proving::the_space_proven_longest_ago_is_to_be_proven_first,
            proving::what_was_set_aside_is_deleted_once_the_space_is_proven_whole,
            proving::a_space_set_aside_is_held_and_to_be_read_back_from_nothing,
            restoring::lost_spaces_wait_to_be_read_back_the_last_written_first,
            restoring::what_is_read_back_waits_for_no_segment_until_all_of_it_is,
            restoring::what_came_late_from_the_bucket_waits_like_all_else,
            restoring::a_lost_space_keeps_its_read_key_and_needs_a_current_lease,
            segments::what_is_written_waits_for_a_segment_until_one_is_recorded,
            segments::a_version_filled_while_its_segment_was_on_its_way_waits_for_another,
            segments::a_dropped_body_needs_no_new_segment,
            segments::spaces_wait_for_segments_oldest_first,
            segments::each_term_has_a_store_writer_of_its_own,
            segments::a_segment_recorded_twice_is_recorded_once,
            segments::what_was_never_held_has_nothing_to_write_about,
            subscriptions::a_subscription_comes_back_as_it_was_written,
            subscriptions::a_subscription_that_changed_meanwhile_is_left_as_it_is,
            subscriptions::a_request_is_done_once_for_as_long_as_it_is_remembered,
            subscriptions::of_two_who_change_a_subscription_at_once_one_does,
            subscriptions::subscriptions_come_in_pages_by_id,
            subscriptions::a_host_that_was_free_knows_since_when_it_charges,
            subscriptions::a_forgotten_subscriptions_document_is_deleted_unless_it_is_made_anew,
            subscriptions::whatever_is_written_of_subscriptions_gives_what_the_model_gives,
        }
    };
}

/// All that one database keeps.
pub(crate) trait Database: Store + HostingStore + AuditTrail {}

impl<D: Store + HostingStore + AuditTrail> Database for D {}

/// Long enough to outlast any test.
pub(crate) const AN_HOUR: Duration = Duration::from_secs(3600);

/// A holder by a number.
pub(crate) fn holder(number: u8) -> Holder {
    Holder([number; 16])
}

/// The lease of the shard of `space`, for an hour.
pub(crate) async fn lease_for(store: &dyn Store, space: ContentId) -> Lease {
    lease_by(store, space, holder(1)).await
}

/// As [`lease_for`], for a holder.
pub(crate) async fn lease_by(store: &dyn Store, space: ContentId, holder: Holder) -> Lease {
    let taken = store
        .take_lease(store.shard_of(&space), holder, AN_HOUR)
        .await
        .unwrap();
    let TakeLease::Taken(lease) = taken else {
        panic!("the lease is another's");
    };
    lease
}

/// A space's id by a number.
pub(crate) fn space(number: u32) -> ContentId {
    ContentId::of(format!("space {number}").as_bytes())
}

/// A space to carry by a number.
pub(crate) fn new_space(number: u32) -> NewSpace {
    NewSpace {
        space: space(number),
        constitution: format!("{{\"name\":\"space {number}\"}}").into_bytes(),
        read_key: None,
    }
}

/// Carries a space; its id and a lease to write it under.
pub(crate) async fn carry(store: &dyn Store, number: u32) -> (ContentId, Lease) {
    let lease = lease_for(store, space(number)).await;
    store.carry(&lease, &new_space(number)).await.unwrap();
    (space(number), lease)
}
