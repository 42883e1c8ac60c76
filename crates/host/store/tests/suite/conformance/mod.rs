//! The conformance suite: behaviour that every store backend must share. Each check starts from an
//! empty store.

pub(crate) mod audit;
pub(crate) mod backup_lag;
pub(crate) mod batches;
pub(crate) mod cluster;
pub(crate) mod compaction;
pub(crate) mod control;
pub(crate) mod deferrals;
pub(crate) mod deletion;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod files_model;
pub(crate) mod hosting_helpers;
pub(crate) mod leases;
pub(crate) mod ledger;
pub(crate) mod ledger_listing;
pub(crate) mod lists;
pub(crate) mod mailbox;
pub(crate) mod maintenance;
pub(crate) mod metadata_backup;
pub(crate) mod model;
pub(crate) mod passes;
pub(crate) mod quota;
pub(crate) mod random;
pub(crate) mod reads;
pub(crate) mod recipients;
pub(crate) mod records;
pub(crate) mod reference_recovery;
pub(crate) mod references;
pub(crate) mod references_model;
pub(crate) mod reports;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod reviews;
pub(crate) mod scrub;
pub(crate) mod search;
pub(crate) mod segments;
pub(crate) mod shared_space_limit;
pub(crate) mod space_subscriptions;
pub(crate) mod spaces;
pub(crate) mod strip;
pub(crate) mod subscriptions;
pub(crate) mod suspensions;
pub(crate) mod wallet;

use std::time::Duration;

use minca_record::content_id::ContentId;
use store::{AcquireOutcome, Holder, Lease, NewSpace, Store};

/// Generates one test per check, each with its own store from `$new_store`. The slow checks get the
/// second attribute, and the others the first.
#[macro_export]
macro_rules! conformance_tests {
    ($new_store:path, #$attribute:tt: $($module:ident::$check:ident,)+) => {
        $(#[tokio::test]
        #$attribute
        async fn $check() {
            let fixture = $new_store().await;
            $crate::conformance::$module::$check(&fixture.store).await;
            fixture.store.close().await;
        })+
    };
    ($new_store:path, #$attribute:tt, #$slow_attribute:tt) => {
        $crate::conformance_tests! { $new_store, #$slow_attribute:
            random::random_batches_match_the_model,
            random::a_cancelled_commit_is_atomic,
            export::an_export_has_the_versions_of_its_start_in_commit_order,
            export::an_export_ends_complete_while_devices_write_faster_than_it_reads,
            export::a_rebuild_or_an_erasure_fails_an_export,
            export::pruning_fails_an_export,
            files::random_file_operations_match_the_model,
            strip::unreferenced_collections_are_stripped_after_their_retention,
            references_model::random_reference_changes_match_the_model,
            subscriptions::random_subscription_writes_match_the_model,
        }
        $crate::conformance_tests! { $new_store, #$attribute:
            leases::a_lease_is_exclusive_until_it_is_released,
            leases::an_expired_lease_can_be_acquired_by_any_holder,
            leases::an_expired_lease_can_be_renewed_until_it_is_taken_over,
            cluster::workers_register_drain_expire_and_are_taken_over,
            cluster::cluster_changes_notify_but_renewals_and_commits_do_not,
            leases::writes_under_an_old_term_are_fenced,
            leases::writes_under_a_released_lease_are_fenced,
            shared_space_limit::users_are_distinct_bounded_and_expire,
            shared_space_limit::history_is_ignored_only_during_the_first_catch_up,
            shared_space_limit::limits_round_trip_and_are_listed_with_shared_spaces,
            shared_space_limit::a_restore_discards_limits,
            recipients::a_queued_mail_has_one_id_and_one_sender,
            recipients::concurrent_recipients_respect_the_limits,
            recipients::a_recipient_is_claimed_updated_restored_and_removed,
            spaces::hosting_a_space_is_idempotent,
            spaces::a_changed_read_key_raises_the_revision,
            spaces::an_unhosted_space_keeps_its_versions,
            spaces::hosted_spaces_are_paginated_by_digest,
            spaces::host_properties_are_write_once,
            batches::a_batch_for_an_unhosted_space_is_rejected,
            batches::conflicting_batches_are_rejected_and_the_rest_are_committed,
            batches::filling_and_dropping_bodies_updates_the_byte_count,
            batches::batches_of_one_space_in_one_commit_see_each_other,
            batches::spaces_do_not_see_each_others_versions,
            batches::a_read_key_is_committed_with_its_batch,
            reads::only_whole_versions_return_bodies,
            batches::a_shared_note_is_returned_with_each_version,
            lists::a_list_of_spaces_opens_like_each_space_alone,
            lists::a_large_space_is_not_measured_in_a_list,
            lists::a_list_has_the_payers_and_usage_of_each_space,
            lists::carry_space_states_report_sizes_and_changed_passes,
            lists::summaries_agree_with_the_opened_spaces,
            reads::missing_data_reads_as_empty,
            reads::a_read_of_many_spaces_keeps_their_rows_apart,
            reads::reading_a_record_also_returns_its_current_version,
            reads::versions_are_returned_in_request_order_up_to_a_byte_limit,
            reads::items_are_returned_per_span_in_sync_order,
            reads::runs_are_returned_per_collection_in_request_order,
            reads::opening_a_space_returns_its_access_versions_whole,
            random::runs_are_split_when_they_grow_at_the_end_front_or_middle,
            random::readers_never_see_a_partial_commit,
            audit::a_call_is_recorded_at_its_start_and_at_its_end,
            audit::audit_entries_older_than_a_year_are_pruned_by_new_ones,
            wallet::an_amount_has_one_invoice_until_that_is_deleted,
            wallet::transfers_change_by_revision_and_are_listed_by_amount,
            backup_lag::lag_is_the_age_of_the_oldest_pending_change_in_the_given_shards,
            backup_lag::unfetched_files_are_counted_in_the_given_shards,
            compaction::a_dropped_body_queues_the_space_until_it_is_compacted,
            compaction::a_new_terms_store_writer_queues_the_space_for_compaction,
            compaction::two_segments_with_the_same_counter_are_both_replaced,
            control::changes_stay_in_their_scope_until_completed,
            control::operator_changes_need_no_lease,
            control::a_flush_does_not_answer_a_later_request,
            deferrals::a_deferred_space_stays_closed_and_delays_no_restore,
            deferrals::a_deferred_backup_is_compared_with_the_row_as_it_was,
            deferrals::a_row_that_is_created_during_a_deferral_takes_the_backups_key,
            deferrals::a_deferred_backup_does_not_undo_an_erasure,
            deferrals::a_deferred_carry_space_defers_its_subscription,
            deferrals::a_deferred_record_is_listed_until_it_is_merged,
            deletion::an_unhosted_space_is_deleted_and_others_are_not,
            deletion::a_large_space_is_deleted_and_its_progress_is_recorded,
            export::an_export_waits_for_the_body_of_an_edit_that_began_with_stubs,
            files::a_file_is_stored_while_a_version_references_it,
            files::files_are_embargoed_until_they_are_released,
            files::a_multipart_upload_is_resumable,
            files::only_one_size_of_a_file_id_is_stored,
            files::a_lost_file_is_fetched_again_and_not_deleted,
            files::the_most_recently_wanted_file_is_fetched_first,
            files::a_dropped_file_waits_for_its_cutoff,
            files::spaces_with_files_to_fetch_are_paged,
            files::the_space_with_the_oldest_dropped_file_comes_first,
            files::files_are_deleted_with_their_space,
            files::an_unknown_space_has_no_files,
            ledger::a_posting_is_appended_once_and_creates_its_subscription,
            ledger::concurrent_duplicates_are_credited_once,
            ledger::a_payment_survives_a_concurrent_sweep,
            ledger::a_debt_and_its_payments_outlive_the_subscription,
            ledger::merging_inserts_missing_entries_at_their_own_times,
            ledger::entries_are_pending_until_they_are_backed_up,
            ledger::the_billing_heartbeat_is_replaced,
            ledger::totals_follow_balances,
            records::a_page_has_the_row_tombstone_and_pending_backup_of_each_record,
            records::decisions_are_applied_to_a_page_of_restored_subscriptions,
            records::each_unknown_kind_of_decision_is_named_once,
            records::a_closing_changes_atomically_and_its_remains_are_summed,
            mailbox::mail_is_stored_once_paged_purged_and_expired,
            mailbox::mail_quotas_hold_under_concurrent_drops,
            mailbox::the_mail_feed_has_stored_and_recently_published_blobs,
            mailbox::only_the_newest_published_blobs_are_kept,
            mailbox::expired_links_make_room_and_unchanged_ones_are_not_rewritten,
            mailbox::the_newest_links_of_a_hosted_carry_space_are_served,
            maintenance::every_write_of_a_stale_leader_is_fenced,
            maintenance::each_deletion_waits_for_what_it_depends_on,
            maintenance::pending_passes_delay_deletions_for_an_hour,
            maintenance::a_rate_limit_is_atomic_refills_and_expires,
            metadata_backup::every_row_change_requires_a_metadata_backup,
            metadata_backup::restored_metadata_needs_no_new_backup,
            reference_recovery::restored_spaces_stay_hosted_until_all_references_are_known,
            reference_recovery::nothing_is_orphaned_while_a_suspended_account_may_reference_it,
            reference_recovery::a_suspension_is_pending_until_the_accounts_passes_are_known,
            reference_recovery::a_restored_suspension_is_pending_and_can_be_lifted,
            reference_recovery::a_carry_space_known_only_from_a_subscription_backup_is_restored,
            references::a_shared_space_is_retained_until_the_latest_deletion_time,
            references::a_carry_space_is_hosted_until_its_last_subscription_detaches,
            references::attaching_a_carry_space_requires_its_constitution,
            references::a_space_last_hosted_by_the_operator_is_retained_indefinitely,
            references::a_space_referenced_during_its_deletion_is_hosted_again_empty,
            references::the_ingest_policy_follows_the_references,
            references::a_pass_never_changes_the_read_key,
            references::a_space_is_found_by_the_record_key_of_its_pass,
            ledger_listing::ledgers_without_a_subscription_are_listed_with_their_state,
            strip::stripping_stops_when_the_space_is_referenced_again,
            strip::data_referenced_by_a_suspended_account_or_the_operator_is_not_stripped,
            space_subscriptions::a_space_subscription_coexists_with_other_references,
            space_subscriptions::a_space_subscription_requires_the_constitution,
            space_subscriptions::a_space_subscriptions_usage_is_measured_like_a_carry_spaces,
            space_subscriptions::a_space_known_only_from_its_subscription_backup_is_restored,
            passes::a_commit_queues_passes_only_in_attached_carry_spaces,
            passes::a_pass_is_queued_again_when_its_body_arrives,
            passes::a_version_that_is_not_current_is_listed_and_queues_its_pass,
            passes::a_pass_whose_key_another_collection_took_is_queued,
            passes::a_displaced_pass_without_a_body_or_a_row_is_queued_again,
            passes::passes_are_queued_again_when_access_changes,
            passes::applying_a_pass_requires_a_current_lease_and_an_attached_space,
            quota::usage_lists_stored_bytes_in_pass_order,
            quota::the_time_of_reaching_the_quota_is_kept_until_usage_drops,
            quota::remaining_quota_is_the_maximum_over_referencing_subscriptions,
            quota::waiting_spaces_are_hosted_when_quota_allows_and_stay_hosted,
            reviews::changes_request_reviews_of_the_affected_subscriptions,
            reviews::a_request_during_a_review_is_not_lost,
            reviews::a_backlog_of_changes_does_not_delay_a_deadline,
            reviews::a_resized_space_requests_reviews_once,
            reviews::a_new_policy_requests_all_reviews_and_postpones_idle_deadlines,
            reviews::history_has_the_last_size_of_each_day_with_a_change,
            reviews::a_notice_keeps_its_dates_until_it_clears,
            reviews::a_withheld_space_keeps_its_size_after_its_deletion,
            retention::an_ended_service_retains_its_spaces_until_it_resumes_or_is_detached,
            retention::a_carry_space_is_paused_only_when_all_its_subscriptions_have_ended,
            retention::a_deleted_pass_retains_its_space_unless_another_hosts_it,
            retention::a_restore_defers_pauses_and_admits_every_pass_of_a_stored_space,
            retention::removed_accounts_are_reported_and_forgotten_once_the_space_is_offline,
            retention::readers_are_deleted_with_the_last_row_or_pass,
            retention::recorded_readers_are_not_validated_again,
            retention::a_sync_postpones_the_idle_deadlines_of_the_accounts_that_host_the_space,
            retention::the_sweep_finds_subscriptions_by_their_deadline,
            reviews::usage_reports_when_a_space_pays_for_itself,
            reviews::totals_count_accounts_by_plan,
            reports::a_spaces_facts_report_its_pending_work,
            reports::an_erasure_plan_says_why_it_keeps_each_space,
            reports::a_withheld_space_is_listed_as_offline,
            reports::files_to_fetch_count_toward_their_payers_ceiling,
            reports::each_amount_of_a_payers_usage_round_trips,
            reports::a_stale_state_of_the_retention_clock_is_refused,
            suspensions::a_suspended_accounts_spaces_are_unhosted_but_not_deleted,
            suspensions::a_suspended_space_behaves_as_unhosted,
            suspensions::suspensions_are_paginated_in_order,
            suspensions::a_flood_of_pending_accounts_is_bounded_and_displaces_itself,
            scrub::space_counters_report_totals_and_unflushed_versions,
            scrub::a_request_replaces_the_scrub_in_progress,
            scrub::a_space_that_is_hosted_again_starts_at_its_tombstone,
            scrub::only_an_intact_and_unchanged_space_skips_a_scrub,
            scrub::a_ledger_keeps_its_latest_listing,
            segments::a_failed_change_does_not_affect_the_rest_of_its_backup_batch,
            scrub::the_least_recently_scrubbed_space_comes_first,
            scrub::a_quarantined_copy_is_deleted_after_a_clean_scrub,
            scrub::a_quarantined_space_is_hosted_empty_and_needs_a_restore,
            restore::the_most_recently_written_space_is_restored_first,
            restore::restored_versions_are_not_flushed_until_the_restore_completes,
            restore::versions_from_the_bucket_are_flushed_normally_outside_a_restore,
            restore::the_spaces_that_await_a_restore_are_counted,
            restore::a_restore_keeps_the_read_key_and_requires_a_current_lease,
            search::the_state_filter_agrees_with_the_rules,
            search::a_search_matches_id_prefixes_accounts_and_spaces,
            segments::versions_are_unflushed_until_their_segment_is_recorded,
            segments::a_version_filled_during_its_flush_is_flushed_again,
            segments::a_dropped_body_needs_no_new_segment,
            segments::spaces_are_flushed_oldest_first,
            segments::a_handover_keeps_the_store_writer_and_needs_no_listing,
            segments::a_store_writer_with_a_request_in_doubt_is_not_kept,
            segments::no_store_writer_outlives_an_expiry_or_a_recovery,
            segments::each_term_has_its_own_store_writer,
            segments::recording_a_segment_is_idempotent,
            segments::segment_operations_reject_an_unknown_space,
            subscriptions::a_subscription_round_trips,
            subscriptions::a_write_with_a_stale_revision_conflicts,
            subscriptions::a_replayed_request_is_rejected_until_it_expires,
            subscriptions::only_one_of_two_concurrent_writes_succeeds,
            subscriptions::subscriptions_are_paginated_by_id,
            subscriptions::the_start_of_charging_is_recorded_when_a_free_host_turns_paid,
            subscriptions::a_deleted_subscriptions_backup_is_deleted_unless_it_is_recreated,
        }
    };
}

/// Long enough to outlast any test.
pub(crate) const AN_HOUR: Duration = Duration::from_secs(3600);

/// Test lease holder number `number`.
pub(crate) fn holder(number: u8) -> Holder {
    Holder([number; 16])
}

/// Acquires the lease on the shard of `space` for an hour.
pub(crate) async fn lease_for(store: &Store, space: ContentId) -> Lease {
    lease_for_holder(store, space, holder(1)).await
}

/// Like [`lease_for`], for a given holder.
pub(crate) async fn lease_for_holder(store: &Store, space: ContentId, holder: Holder) -> Lease {
    let outcome = store
        .acquire_lease(store.shard_of(&space), holder, AN_HOUR)
        .await
        .unwrap();
    let AcquireOutcome::Acquired(lease) = outcome else {
        panic!("another holder has the lease");
    };
    lease
}

/// The id of test space number `number`.
pub(crate) fn space(number: u32) -> ContentId {
    ContentId::of(format!("space {number}").as_bytes())
}

/// Test space number `number`, ready to be hosted.
pub(crate) fn new_space(number: u32) -> NewSpace {
    NewSpace {
        space: space(number),
        constitution: format!("{{\"name\":\"space {number}\"}}").into_bytes(),
        read_key: None,
    }
}

/// Hosts test space number `number`, and returns its id and the lease on its shard.
pub(crate) async fn host_space(store: &Store, number: u32) -> (ContentId, Lease) {
    let lease = lease_for(store, space(number)).await;
    store.host_space(&lease, &new_space(number)).await.unwrap();
    (space(number), lease)
}
