//! The testkit passes a correct sink and fails each broken one, in the check that exists for its fault.

mod committer;
mod fault;
mod memory;
mod sink;
mod wrappers;
mod writer;

use std::collections::BTreeSet;

use fault::Fault;
use ratified::{
    spi::Verdict,
    testkit::{self, BEHAVIOURS, CANCELLATION_CHECKS, KILL_CHECKS, OPTIONAL_METHOD_CHECKS, run_every_mode},
};
use sink::{Harness, Io};

/// With one blocking thread, a cancelled operation ends before recovery opens the sink. Failures are then repeatable.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build()
}

/// One test per line: the sink with this fault fails this check, with this text in the message.
macro_rules! broken_sinks {
    ($($test:ident: $fault:ident, $io:ident, $check:ident, $seen:literal;)*) => {
        const COVERED_CHECKS: &[&str] = &[$(stringify!($check)),*];
        $(
            #[test]
            fn $test() {
                let harness = Harness { fault: Some(Fault::$fault), io: Io::$io };
                let failure = runtime().unwrap().block_on(testkit::$check(&harness)).unwrap_err();
                println!("{failure}");
                assert_eq!(failure.behaviour, stringify!($check));
                assert!(failure.seen.contains($seen), "{failure}");
            }
        )*
    };
}

broken_sinks! {
    already_without_proof: AlreadyWithoutProof, Blocking, commit_after_abort_is_rejected, "returned Already";
    abort_needs_handle: AbortNeedsHandle, Blocking, abort_without_a_handle_removes_staged_data, "list_staged";
    publishes_in_pre_commit: PublishesInPreCommit, Blocking, staged_data_is_invisible, "after pre_commit";
    ignores_client: IgnoresClient, Blocking, list_staged_tells_clients_apart, "list_staged";
    swallows_write_errors: SwallowsWriteErrors, Blocking, write_error_surfaces_at_pre_commit, "succeeded";

    staging_in_memory: StagingInMemory, Blocking, prepared_data_survives_a_kill, "[1, 2] are visible";
    marker_in_memory: MarkerInMemory, Blocking, proof_of_a_commit_survives_a_kill, "is lost";
    lists_from_memory: ListsFromMemory, Blocking, prepared_data_survives_a_kill, "list_staged omits";
    aborts_from_memory: AbortsFromMemory, Blocking, undecided_data_is_removed_after_a_kill, "list_staged";
    handle_into_memory: HandleIntoMemory, Blocking, prepared_data_survives_a_kill, "not in the table";
    never_flushes: NeverFlushes, Blocking, prepared_data_survives_a_kill, "[1, 2] are visible";
    counts_files_in_memory: CountsFilesInMemory, Blocking, a_new_process_keeps_earlier_output, "second process";
    caches_commit_early: CachesCommitEarly, Async, cancelled_commit_can_be_repeated, "[1, 2] are visible";

    append_before_marker_is_killed: AppendsBeforeMarker, Blocking, killed_commit_publishes_once, "10002, 3, 4";
    marker_before_append_is_killed: MarksBeforeAppend, Blocking, killed_commit_publishes_once, "[] are visible";
    early_removal_is_killed: RemovesStagedFirst, Blocking, killed_commit_publishes_once, "is lost";
    copy_is_killed: CopiesToFinalName, Blocking, killed_commit_publishes_once, "[] are visible";
    partial_publish_is_killed: TrustsFirstPart, Blocking, killed_commit_publishes_once, "[3] are visible";
    rewrite_is_killed: RewritesInPlace, Blocking, killed_commit_publishes_once, "expected [1, 2, 3";
    lock_file_is_killed: LeavesLockFile, Blocking, killed_commit_publishes_once, "still fails";
    cleanup_is_killed: LeavesStagedCopy, Blocking, killed_commit_publishes_once, "list_staged";
    manifest_is_killed: TearsManifest, Blocking, killed_staging_publishes_nothing, "list_staged";
    tombstone_is_killed: TombstoneBeforeRemoval, Blocking, killed_abort_can_be_completed, "list_staged";
    pool_thread_is_killed: AppendsBeforeMarker, Async, killed_commit_publishes_once, "10002, 3, 4";

    append_before_marker_is_cancelled: AppendsBeforeMarker, Async, cancelled_commit_publishes_once, "10002, 3, 4";
    marker_before_append_is_cancelled: MarksBeforeAppend, Async, cancelled_commit_publishes_once, "[] are visible";
    early_removal_is_cancelled: RemovesStagedFirst, Async, cancelled_commit_publishes_once, "is lost";
    copy_is_cancelled: CopiesToFinalName, Async, cancelled_commit_publishes_once, "[] are visible";
    partial_publish_is_cancelled: TrustsFirstPart, Async, cancelled_commit_publishes_once, "[3] are visible";
    rewrite_is_cancelled: RewritesInPlace, Async, cancelled_commit_publishes_once, "expected [1, 2, 3";
    manifest_is_cancelled: TearsManifest, Async, cancelled_staging_publishes_nothing, "list_staged";
    tombstone_is_cancelled: TombstoneBeforeRemoval, Async, cancelled_abort_can_be_completed, "list_staged";

    empties_borrowed_records: EmptiesBorrowedRecords, Blocking, write_borrowed_leaves_its_records, "[] are visible";
    check_record_stages: CheckRecordStages, Blocking, check_record_stages_nothing, "[1, 2, 2] are visible";
    keeps_part_of_a_batch: KeepsPartOfRejectedBatch, Blocking, try_write_stages_all_or_nothing, "[1, 2, 4] are";
    undo_does_nothing: UndoDoesNothing, Blocking, undo_write_removes_the_last_batch, "[1, 2, 3, 4] are visible";
    shares_claims: SharesClaims, Blocking, claims_are_shared_and_apart_from_the_output, "for another client";
}

#[test]
fn every_check_outside_run_all_has_a_broken_sink() {
    let covered: BTreeSet<_> = COVERED_CHECKS.iter().copied().filter(|check| !BEHAVIOURS.contains(check)).collect();
    assert_eq!(covered, [KILL_CHECKS, CANCELLATION_CHECKS, OPTIONAL_METHOD_CHECKS].concat().into_iter().collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_correct_sink_passes_every_check() {
    let report = run_every_mode(&Harness { fault: None, io: Io::Async }).await;
    report.assert();
    assert_eq!(report.held, [KILL_CHECKS, CANCELLATION_CHECKS, OPTIONAL_METHOD_CHECKS, BEHAVIOURS].concat());
}

#[tokio::test]
async fn the_correct_sink_with_blocking_code_skips_only_the_cancellations() {
    let report = run_every_mode(&Harness { fault: None, io: Io::Blocking }).await;
    report.assert();
    assert_eq!(report.skipped, CANCELLATION_CHECKS);
}

/// Each of these sinks is wrong only when it is interrupted, so its other failures are not accidents of the test sink.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sinks_that_need_an_interruption_pass_run_all() {
    use Fault::*;
    let in_memory = [StagingInMemory, MarkerInMemory, ListsFromMemory, AbortsFromMemory, HandleIntoMemory];
    let not_atomic = [AppendsBeforeMarker, MarksBeforeAppend, RemovesStagedFirst, CopiesToFinalName, RewritesInPlace];
    for fault in in_memory.into_iter().chain(not_atomic) {
        let report = testkit::run_all(&Harness { fault: Some(fault), io: Io::Blocking }).await;
        assert!(report.is_ok(), "{fault:?}: {report}");
    }
}

#[tokio::test]
async fn each_kill_check_of_a_test_runs_its_own_sink() {
    let correct = testkit::prepared_data_survives_a_kill(&Harness { fault: None, io: Io::Blocking }).await;
    let broken = Harness { fault: Some(Fault::NeverFlushes), io: Io::Blocking };
    assert!(testkit::prepared_data_survives_a_kill(&broken).await.is_err());
    assert_eq!(correct, Ok(Verdict::Held));
}

#[test]
fn a_kill_check_outside_the_test_thread_fails_and_names_the_remedy() {
    let check = || {
        runtime().unwrap().block_on(testkit::prepared_data_survives_a_kill(&Harness { fault: None, io: Io::Blocking }))
    };
    let failure = std::thread::spawn(check).join().unwrap().unwrap_err();
    assert!(failure.seen.contains("directly in the test function"), "{failure}");
}
