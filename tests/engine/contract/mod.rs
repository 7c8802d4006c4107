//! The behaviour of the library's API. Each case is written once, and runs on every *host*: an I/O backend
//! with a way to drive it.

mod any_host;
mod appenders;
mod appending;
mod atomic;
mod blocking;
mod catalog;
mod compacting;
mod conflicts;
mod cutting;
mod dropping;
pub(crate) mod elsewhere;
mod fetching;
mod holding;
mod keeping;
mod latest;
mod limits;
mod lookups;
mod reading;
mod replicas;
mod sealing;
pub(crate) mod storing;
mod untimed;

use std::pin::Pin;

use thalweg::config::{BackendSetting, CommitSetting};
use thalweg_tests::{Owned, Sim, Threads, TokioUring, block_on, small};

use any_host::AnyHost;

type Case = fn(AnyHost) -> Pin<Box<dyn Future<Output = ()>>>;

/// Makes a test of every case for a host.
macro_rules! contract {
    ($host:ident) => {
        mod $host {
            contract!(@cases $host:
                appending::a_record_comes_back_as_it_was_appended
                appending::a_batch_keeps_its_order_and_is_one_append
                appending::opaque_bytes_come_back_untouched
                appending::offsets_are_dense_over_interleaved_appenders
                appending::an_acknowledged_record_is_readable_at_once
                appending::append_if_takes_the_offset_or_refuses
                appending::an_accepted_append_is_visible_to_those_who_ask
                appending::lingering_gathers_appends_into_one_group
                appending::dropped_tickets_and_readers_harm_nobody
                appending::counters_add_up
                appenders::an_appender_stores_every_kind_of_record
                appenders::an_invalid_record_takes_no_offset
                appenders::an_appender_takes_its_place_among_other_writers
                appenders::a_cancelled_opening_leaves_the_partition_free
                appenders::readers_see_an_appender_as_any_writer
                appenders::many_appenders_share_a_shard_with_other_appends
                appenders::deleting_its_partition_ends_an_appender
                reading::reading_starts_where_it_is_told
                reading::reading_by_time_finds_the_first_record_that_is_late_enough
                reading::time_is_looked_for_at_or_behind_the_log_start
                reading::time_is_found_in_opaque_bytes_that_the_log_starts_within
                reading::a_reader_waits_at_the_end_and_wakes
                reading::a_reader_from_the_end_sees_only_what_is_new
                reading::a_reader_is_a_stream
                reading::records_begin_where_the_reader_does
                reading::the_tail_is_lent_without_a_copy
                reading::an_offset_not_given_out_yet_is_refused
                fetching::a_fetch_brings_whole_batches_wherever_they_lie
                fetching::a_strict_fetch_reports_the_limit_that_it_needs
                fetching::a_fetch_at_the_end_waits_if_it_is_told_to
                fetching::a_fetch_outside_the_log_says_where_it_is
                fetching::a_body_is_kept_without_its_view
                fetching::an_extent_follows_the_log
                storing::reading_crosses_cache_wal_and_segments_without_a_seam
                storing::a_full_wal_file_of_one_partition_becomes_a_segment_in_place
                storing::small_partitions_share_segments_that_are_merged
                storing::a_large_partition_gets_segments_of_its_own
                storing::a_reader_follows_while_files_roll_seal_and_merge
                storing::reopening_gives_the_same_bytes
                storing::a_clean_close_leaves_nothing_to_drop
                storing::an_end_without_goodbye_loses_nothing_acknowledged
                storing::an_old_file_is_sealed_though_it_is_not_full
                storing::a_thousand_partitions_interleave
                sealing::several_full_files_become_one_segment
                sealing::full_files_that_wait_are_sealed_when_they_are_old
                sealing::a_file_to_promote_takes_those_before_it_along
                holding::a_reader_that_holds_every_view_never_stalls_appends
                catalog::partitions_are_made_listed_and_deleted
                catalog::a_name_can_be_used_again
                catalog::a_name_follows_its_partition_whether_anybody_waits_or_not
                catalog::names_have_rules
                catalog::nothing_goes_to_a_deleted_partition
                catalog::deleting_ends_waiting_readers
                catalog::settings_survive_and_can_be_changed
                catalog::deleting_gives_the_space_back
                atomic::an_append_over_partitions_is_answered_in_the_order_given
                atomic::a_partition_of_another_log_is_none_of_this_one
                atomic::atomic_appends_take_their_place_among_others
                atomic::atomic_appends_past_a_full_queue_keep_their_order
                atomic::atomic_appends_survive_reopening
                atomic::an_invalid_atomic_append_is_rejected_whole
                lookups::one_record_and_the_last_few_are_found
                lookups::a_flush_makes_accepted_appends_survive_a_crash
                lookups::an_atomic_append_takes_all_its_expected_offsets_or_nothing
                keeping::trimming_moves_only_forward
                keeping::trimming_survives_a_restart
                keeping::a_trim_inside_a_batch_keeps_the_rest_of_it
                keeping::a_reader_below_the_log_start_fails_unless_it_skips
                keeping::retention_by_bytes_deletes_whole_segments
                keeping::retention_by_age_can_go_by_the_records_timestamps
                keeping::compaction_keeps_the_last_record_of_each_key
                keeping::tombstones_go_when_they_are_old
                keeping::a_merge_keeps_what_a_trim_left_of_a_batch
                untimed::batches_without_a_timestamp_age_from_their_arrival
                untimed::a_read_by_time_does_not_skip_opaque_batches_without_a_timestamp
                compacting::opaque_batches_are_compacted_through_their_format
                compacting::a_batch_that_its_format_can_not_read_is_kept_and_told
                compacting::compaction_drops_aborted_records_and_stops_at_an_open_transaction
                cutting::a_partition_is_sealed_at_an_age_of_its_own
                cutting::retention_drops_pieces_of_the_length_that_is_told
                cutting::all_of_an_idle_partition_goes_when_it_is_old
                cutting::compaction_leaves_young_records_alone
                cutting::a_trigger_compacts_a_partition_below_the_default_dirty_ratio
                cutting::retention_acts_on_compacted_partitions_too
                elsewhere::readers_cross_from_elsewhere_to_disk_without_a_seam
                elsewhere::a_time_is_found_wherever_its_record_is
                elsewhere::retention_drops_nothing_that_is_kept_nowhere_else
                elsewhere::what_was_kept_before_a_gap_is_gone
                elsewhere::a_failed_remote_fetch_can_be_retried
                elsewhere::a_partition_can_begin_where_its_remote_range_ends
                elsewhere::compaction_waits_until_records_are_kept_elsewhere_too
                elsewhere::what_is_uploaded_is_as_compaction_has_left_it
                elsewhere::tombstones_stay_where_the_disk_begins_behind_what_they_delete
                elsewhere::tombstones_stay_that_are_kept_nowhere_else
                elsewhere::an_empty_remote_range_keeps_no_tombstones
                elsewhere::tombstones_wait_until_the_remote_range_is_set
                elsewhere::a_trim_waits_until_the_remote_range_is_set
                elsewhere::what_was_deleted_stays_so_when_the_disk_lets_go_of_it_later
                limits::a_batch_over_the_limit_is_refused
                limits::an_empty_batch_is_refused
                limits::a_compacted_partition_wants_keys
                limits::a_full_queue_gives_the_batch_back_and_then_goes_on
                limits::appends_past_a_full_queue_keep_their_order
                dropping::requests_whose_tickets_are_dropped_in_line_are_carried_out
                dropping::a_dropped_refusal_is_reported_and_leaves_no_gap
                dropping::one_report_covers_all_tickets_refused_before_it
                dropping::a_dropped_atomic_append_fences_all_its_partitions
                dropping::a_failed_condition_is_no_loss
                dropping::a_partition_of_another_log_fails_the_flushes_of_an_atomic_append
                dropping::flush_fails_until_a_caller_has_read_the_refusal
                dropping::another_task_does_not_resume_for_the_one_that_lost_a_record
                dropping::a_mark_covers_no_earlier_refusal_and_accepts_no_loss
                dropping::a_mark_holds_for_all_partitions_until_the_log_is_closed
                dropping::deleting_a_partition_ends_its_losses
                conflicts::a_retry_finds_the_record_that_it_conflicts_with
                conflicts::a_replica_reports_a_conflict_once_its_end_is_flushed
                latest::latest_is_the_moment_of_read
                latest::latest_keeps_its_place_among_queued_appends
                limits::a_batch_at_the_limit_is_taken
                limits::there_are_only_so_many_partitions
                replicas::a_truncation_reaches_into_segments_and_survives_a_crash
                replicas::readers_and_trims_stop_at_the_high_watermark
                replicas::a_follower_copies_batches_gaps_and_epochs
                replicas::ordinary_readers_pass_over_gaps
                replicas::a_write_to_several_replicas_is_refused_whole
                replicas::a_reset_forgets_what_was_not_committed
                replicas::a_tiered_replica_is_not_truncated_before_its_uploads_are_known
                replicas::a_feed_follows_the_writes_and_says_what_it_missed
            );
        }
    };
    (@cases $host:ident: $($topic:ident::$case:ident)+) => {
        $(
            #[test]
            fn $case() {
                super::$host(|host| Box::pin(crate::contract::$topic::$case(host)));
            }
        )+
    };
}

fn uring(case: Case) {
    block_on(case(AnyHost::Owned(Owned::new(small(), BackendSetting::Auto, CommitSetting::Dsync))));
}

fn uring_write_then_sync(case: Case) {
    block_on(case(AnyHost::Owned(Owned::new(small(), BackendSetting::Auto, CommitSetting::WriteThenSync))));
}

fn blocking_dsync(case: Case) {
    block_on(case(AnyHost::Owned(Owned::new(small(), BackendSetting::Blocking, CommitSetting::Dsync))));
}

fn blocking_write_then_sync(case: Case) {
    block_on(case(AnyHost::Owned(Owned::new(
        small(),
        BackendSetting::Blocking,
        CommitSetting::WriteThenSync,
    ))));
}

fn one_thread(case: Case) {
    block_on(case(AnyHost::Threads(Threads::new(small(), 1, BackendSetting::Auto))));
}

fn three_threads(case: Case) {
    block_on(case(AnyHost::Threads(Threads::new(small(), 3, BackendSetting::Auto))));
}

fn three_threads_blocking(case: Case) {
    block_on(case(AnyHost::Threads(Threads::new(small(), 3, BackendSetting::Blocking))));
}

fn sim(case: Case) {
    for seed in 0..4 {
        println!("seed {seed}");
        block_on(case(AnyHost::Sim(Sim::new(small(), seed))));
    }
}

#[cfg(feature = "glommio")]
fn glommio(case: Case) {
    thalweg_tests::Glommio::run(case(AnyHost::Glommio(thalweg_tests::Glommio::new(small()))));
}

fn tokio_uring(case: Case) {
    thalweg_io::tokio_uring::runtime::start(case(AnyHost::TokioUring(TokioUring::new(small()))));
}

contract!(uring);
contract!(uring_write_then_sync);
contract!(blocking_dsync);
contract!(blocking_write_then_sync);
contract!(one_thread);
contract!(three_threads);
contract!(three_threads_blocking);
contract!(sim);
contract!(tokio_uring);
#[cfg(feature = "glommio")]
contract!(glommio);
