//! Direct commit: the destination decides, and the job settles whatever it does not know.

use std::{
    fs,
    sync::{Arc, Barrier, Mutex},
    time::Duration,
};

use ratified::{
    RuntimeError, TwoPhaseSink, TxnState,
    job::{Command, CommandOptions, JobBackup, JobBuilder, JobError, SeekTarget, StateDirectory, Summary},
    prelude::*,
    sinks::composite::Composite,
    spi::Point,
    testkit::MemorySink,
};
use ratified_protocol::{Resolution, ResolveRequest, deciding_sink};
use tokio::task::JoinHandle;

use crate::support::{
    World,
    database::{Database, Fate},
    numbers::{Kind, Numbers},
    reason,
    sink::TestSink,
    site::advised,
};

const RETURN: Command = Command::Seek(SeekTarget::Destination);
const INPUTS: u64 = 30;

/// A job of three checkpoints. Each has a dead letter, and each row is the sum of the valid inputs so far.
struct Shop {
    world: World,
    database: Database,
    letters: TestSink,
}

fn is_valid(number: &u64) -> bool {
    number % 10 != 3
}

fn sums(end: u64) -> Vec<u64> {
    (0..end).filter(is_valid).map(|number| (0..=number).filter(is_valid).sum()).collect()
}

impl Shop {
    async fn new(fates: impl IntoIterator<Item = Fate>) -> Self {
        let database = Database::default();
        database.script().fates.extend(fates);
        Self { world: World::start().await, database, letters: TestSink::default() }
    }

    fn store(&self) -> StateDirectory {
        StateDirectory::new(self.world.dir.path().join("snapshots"))
    }

    fn job_into<S: TwoPhaseSink<Record = u64>>(&self, end: u64, sink: S) -> JobBuilder<CustomSource<Numbers>, S> {
        let add = |(sum, padding): &mut (u64, String), number: u64, emit: &mut Vec<u64>| {
            *sum += number;
            *padding = "x".repeat(20_000);
            emit.push(*sum);
            Ok(())
        };
        Job::named("load")
            .source(CustomSource::new(Numbers { max_read: 5, ..Numbers::below(end, Kind::Rewinds) }))
            .parse(
                |number: &u64| if is_valid(number) { Ok(*number) } else { Err(format!("{number} is invalid").into()) },
            )
            .stateful(State::version(1), add)
            .sink(sink)
            .dead_letters_with(self.letters.clone(), |letter| letter.cause().to_owned())
            .with_commands()
            .checkpoint_records(10)
            .checkpoint_interval(Duration::from_secs(3600))
            .state_store(self.store())
            .coordinator_api(self.world.api())
            .stop_on_signals(false)
    }

    fn job(&self) -> JobBuilder<CustomSource<Numbers>, MemorySink<u64>> {
        self.job_into(INPUTS, self.database.sink())
    }

    /// Starts a job whose second commit is held.
    async fn held(fate: Fate) -> (Self, JoinHandle<Result<Summary, RunError>>) {
        let shop = Self::new([Fate::Succeeds, fate]).await;
        let job = tokio::spawn(shop.job().run());
        shop.database.until_held().await;
        (shop, job)
    }

    async fn crashed(fate: Fate) -> Self {
        let (shop, job) = Self::held(fate).await;
        job.abort();
        assert!(job.await.unwrap_err().is_cancelled());
        shop
    }

    async fn execute(&self, command: Command) {
        loop {
            match self.job().execute(command.clone(), CommandOptions::default()).await {
                // The tasks of a cancelled job end a moment after it.
                Err(error) if error.to_string().contains("is running as") => tokio::task::yield_now().await,
                report => return assert!(report.unwrap().is_applied),
            }
        }
    }

    async fn force(&self, outcome: Resolution) {
        let txn = self.world.unfinished().await.remove(0);
        self.world.api().resolve(&txn.client_name, txn.txn_id, &ResolveRequest::new(outcome, reason())).await.unwrap();
    }

    async fn assert_exact(&self) {
        assert_eq!(self.database.rows(), sums(INPUTS));
        let mut letters = self.letters.visible();
        assert_eq!(letters.len(), 3, "{letters:?}");
        letters.dedup();
        assert_eq!((letters.len(), self.letters.staged()), (3, 0), "{letters:?}");
        assert_eq!(self.world.unfinished().await, []);
    }
}

#[tokio::test]
async fn a_named_job_commits_directly_unless_it_opts_out() {
    for is_direct in [true, false] {
        let shop = Shop::new([]).await;
        let job = if is_direct { shop.job() } else { shop.job().sink_options(|options| options.direct_commit(false)) };
        let summary = job.run().await.unwrap();
        shop.assert_exact().await;
        assert_eq!(summary.commits, 3);
        assert_eq!(shop.database.script().decided.len(), if is_direct { 3 } else { 0 });
    }
}

#[tokio::test]
async fn a_job_sink_commits_directly_only_on_request() {
    for is_direct in [true, false] {
        let world = World::start().await;
        let database = Database::default();
        let builder = ratified::JobSinkBuilder::new(database.sink(), world.api()).first_start(true);
        let builder = if is_direct { builder.direct_commit(true) } else { builder };
        let mut sink = builder.open("load".parse().unwrap()).await.unwrap();
        sink.write(7).await.unwrap();
        sink.commit(b"1").await.unwrap();
        sink.flush_commits().await.unwrap();
        assert_eq!(sink.already_committed(), 0, "confirming a direct commit is no replay");
        sink.close().await.unwrap();
        assert_eq!((database.rows(), database.script().decided.len()), (vec![7], usize::from(is_direct)));
    }
}

#[tokio::test]
async fn a_failed_commit_is_settled_and_only_an_aborted_one_is_read_again() {
    for (fate, restarts) in [(Fate::LosesResponse, 0), (Fate::LosesRequest, 2), (Fate::TimesOut, 2)] {
        let shop = Shop::new([fate, Fate::Succeeds, fate]).await;
        assert_eq!(shop.job().run().await.unwrap().restarts, restarts, "{fate:?}");
        shop.assert_exact().await;
        assert!(!shop.database.has_open_transaction(), "{fate:?}");
    }
}

#[tokio::test]
async fn a_rejected_commit_stops_the_job_and_loses_nothing() {
    let shop = Shop::new([Fate::Succeeds, Fate::ViolatesConstraint]).await;
    let error = shop.job().run().await.unwrap_err();
    assert!(error.to_string().contains("a constraint is violated"), "{error}");
    assert_eq!((shop.database.rows(), shop.letters.visible().len()), (sums(10), 1));
    shop.job().run().await.unwrap();
    shop.assert_exact().await;
}

#[tokio::test]
async fn a_restart_takes_its_position_and_state_after_settling() {
    for (fate, inputs_left) in [(Fate::HeldBefore, 20), (Fate::HeldAfter, 10)] {
        let shop = Shop::crashed(fate).await;
        let [prepared] = &shop.world.unfinished().await[..] else { panic!("one transaction is unfinished") };
        let payload = shop.world.api().get(&prepared.client_name, prepared.txn_id, None).await.unwrap().payload;
        assert_eq!(deciding_sink(payload.unwrap().as_bytes()), Some("the memory sink"));
        assert_eq!(shop.letters.visible().len(), 1, "the other sinks wait for the recorded outcome");
        assert_eq!(shop.job().run().await.unwrap().records_in, inputs_left);
        shop.assert_exact().await;
    }
}

#[tokio::test]
async fn an_owner_that_wakes_after_its_successor_commits_nothing_more() {
    for fate in [Fate::HeldBefore, Fate::HeldAfter] {
        let (shop, frozen) = Shop::held(fate).await;
        shop.job().run().await.unwrap();
        shop.database.release();
        let error = frozen.await.unwrap().unwrap_err();
        assert!(error.is_fenced(), "{error}");
        shop.assert_exact().await;
        assert_eq!(shop.job().run().await.unwrap().records_in, 0);
    }
}

/// Without claims, only the coordinator's prepare stands between a replaced owner and its commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn an_owner_that_is_fenced_before_it_prepares_never_commits() {
    let shop = Shop::new([]).await;
    let gate = Arc::new(Barrier::new(2));
    shop.database.script().lacks_claims = true;
    let held = Mutex::new(Some(gate.clone()));
    let hold = move |point| {
        let gate = held.lock().unwrap().take_if(|_| point == Point::PreCommitted);
        gate.into_iter().for_each(|gate| _ = tokio::task::block_in_place(|| [gate.wait(), gate.wait()]));
    };
    let first = tokio::spawn(shop.job().sink_options(|options| options.on_point(hold)).run());
    gate.wait();
    shop.job().run().await.unwrap();
    gate.wait();
    assert!(first.await.unwrap().unwrap_err().is_fenced());
    shop.assert_exact().await;
}

#[tokio::test]
async fn a_transaction_stays_prepared_while_its_destination_is_down() {
    let shop = Shop::crashed(Fate::HeldAfter).await;
    shop.database.script().fails_settles = true;
    let job = tokio::spawn(shop.job().run());
    while shop.database.script().settles < 5 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(shop.world.unfinished().await[0].state.known(), Some(TxnState::Prepared));
    shop.database.script().fails_settles = false;
    job.await.unwrap().unwrap();
    shop.assert_exact().await;
}

#[tokio::test]
async fn a_forced_outcome_that_contradicts_the_marker_stops_the_job_until_a_command_resolves_it() {
    for (outcome, is_running) in
        [Resolution::Abort, Resolution::Commit].into_iter().flat_map(|o| [(o, true), (o, false)])
    {
        let is_committed = outcome == Resolution::Abort;
        let (shop, job) = Shop::held(if is_committed { Fate::HeldAfter } else { Fate::HeldBefore }).await;
        shop.force(outcome).await;
        let mut errors = Vec::new();
        if is_running {
            shop.database.roll_back_open_transactions();
            shop.database.release();
            errors.push(job.await.unwrap().unwrap_err());
        } else {
            job.abort();
        }
        errors.extend([shop.job().run().await.unwrap_err(), shop.job().run().await.unwrap_err()]);
        for error in errors {
            assert!(error.to_string().contains("the memory sink") && advised(&error)[0] == RETURN, "{error}");
        }
        assert_eq!(shop.letters.visible().len(), 1, "no other sink follows the forced outcome");
        shop.execute(RETURN).await;
        shop.job().run().await.unwrap();
        shop.assert_exact().await;
    }
}

#[tokio::test]
async fn a_forced_outcome_that_agrees_with_the_marker_is_harmless() {
    for (outcome, fate) in [(Resolution::Abort, Fate::HeldBefore), (Resolution::Commit, Fate::HeldAfter)] {
        let shop = Shop::crashed(fate).await;
        shop.force(outcome).await;
        shop.job().run().await.unwrap();
        assert!(!shop.database.has_open_transaction(), "the crashed owner's transaction could still commit");
        shop.assert_exact().await;
    }
}

#[tokio::test]
async fn a_commit_that_was_settled_against_a_stale_replica_is_found_after_failing_back() {
    let shop = Shop::new([Fate::Succeeds, Fate::HeldAfter]).await;
    shop.job_into(10, shop.database.sink()).run().await.unwrap();
    let replica = Database::default();
    replica.restore(shop.database.backup());
    let job = tokio::spawn(shop.job().run());
    shop.database.until_held().await;
    job.abort();
    shop.job_into(10, replica.sink()).run().await.unwrap();
    let error = shop.job().run().await.unwrap_err();
    assert!(matches!(error.job_error(), Some(JobError::Runtime(RuntimeError::SinkAhead { .. }))), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_commits_nothing_onto_a_destination_that_has_lost_a_commit() {
    let shop = Shop::new([]).await;
    shop.job_into(10, shop.database.sink()).run().await.unwrap();
    let backup = Mutex::new(Some(shop.database.backup()));
    shop.job_into(20, shop.database.sink()).run().await.unwrap();
    let database = shop.database.clone();
    let restore = move |point| {
        if let Some(backup) = backup.lock().unwrap().take_if(|_| point == Point::PreCommitted) {
            database.restore(backup);
        }
    };
    let error = shop.job().sink_options(|options| options.on_point(restore)).run().await.unwrap_err();
    assert_eq!((advised(&error), shop.database.rows()), (vec![RETURN, Command::Accept], sums(10)), "{error}");
}

#[tokio::test]
async fn the_first_member_that_can_decide_does_and_the_others_stage() {
    let shop = Shop::new([Fate::LosesRequest, Fate::HeldAfter]).await;
    let copy = TestSink::default();
    let second = Database::default();
    let all = || {
        let all = Composite::builder().member("copy", copy.clone(), |row: &u64, emit| emit.push(row.to_string()));
        let all = all.member("main", shop.database.sink(), |row, emit| emit.push(*row));
        all.member("second", second.sink(), |row, emit| emit.push(*row)).build().unwrap()
    };
    let job = tokio::spawn(shop.job_into(INPUTS, all()).run());
    shop.database.until_held().await;
    job.abort();
    assert_eq!((shop.database.rows(), second.rows(), copy.visible()), (sums(10), vec![], vec![]));
    shop.job_into(INPUTS, all()).run().await.unwrap();
    shop.assert_exact().await;
    assert_eq!((second.rows(), copy.visible().len(), second.script().decided.len()), (sums(INPUTS), 27, 0));
}

#[tokio::test]
async fn a_job_switches_between_staging_and_direct_commits_with_work_pending() {
    let shop = Shop::crashed(Fate::HeldAfter).await;
    shop.letters.close_gate();
    let staging = shop.job().sink_options(|options| options.direct_commit(false));
    let job = tokio::spawn(staging.run());
    shop.letters.until_called("commit 1").await;
    shop.letters.open_gate();
    shop.letters.fail("commit", ratified::SinkError::rejected("read-only"));
    job.await.unwrap().unwrap_err();
    assert_eq!((shop.world.unfinished().await.len(), shop.database.script().decided.len()), (1, 2));
    shop.job().run().await.unwrap();
    shop.assert_exact().await;
}

#[tokio::test]
async fn no_other_sink_can_settle_a_transaction() {
    let shop = Shop::crashed(Fate::HeldAfter).await;
    let files = FileSink::json_lines(shop.world.dir.path().join("out"), "out".parse().unwrap()).build().unwrap();
    let error = shop.job_into(INPUTS, files).run().await.unwrap_err();
    assert!(error.to_string().contains("only the memory sink knows the outcome"), "{error}");
    shop.job().run().await.unwrap();
    shop.assert_exact().await;
}

#[tokio::test]
async fn accept_repeats_the_undecided_commit_of_a_destination_that_is_gone() {
    let shop = Shop::crashed(Fate::HeldAfter).await;
    let site = crate::support::site::Site::new();
    let files = FileSink::json_lines(site.path("out"), "out".parse().unwrap()).build().unwrap();
    let job = || shop.job_into(INPUTS, files.clone());
    job().run().await.unwrap_err();
    let report = job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    assert!(report.to_string().contains("may be duplicated"), "{report}");
    job().run().await.unwrap();
    assert_eq!(shop.database.rows(), sums(20));
    assert_eq!([sums(10), site.rows("out")].concat(), sums(INPUTS));
}

#[tokio::test]
async fn a_command_settles_before_its_preview_and_a_dry_run_does_not() {
    for (fate, position) in [(Fate::HeldBefore, 10), (Fate::HeldAfter, 20)] {
        let shop = Shop::crashed(fate).await;
        let status = shop.job().execute(Command::Status, CommandOptions::default()).await.unwrap().clients.remove(0);
        assert_eq!((status.pending, status.problem), (1, None));
        let _ = shop.job().execute(Command::Reset, CommandOptions::default().dry_run(true)).await;
        assert_eq!(shop.database.script().settles, 0);
        shop.execute(Command::Reset).await;
        assert_eq!((shop.database.rows(), shop.letters.visible().len() as u64), (sums(position), position / 10));
        assert_eq!(shop.world.unfinished().await, []);
    }
}

#[tokio::test]
async fn a_commit_whose_dead_letters_are_lost_with_the_coordinator_is_accepted_without_duplicates() {
    let mut shop = Shop::crashed(Fate::HeldAfter).await;
    shop.world.stop_coordinator().await;
    fs::remove_dir_all(shop.world.dir.path().join("data")).unwrap();
    shop.world.start_coordinator().await;
    shop.letters.lose_staged();
    (0..2).for_each(|_| shop.letters.fail("commit", ratified::SinkError::lost("the spool is missing")));
    assert_eq!(advised(&shop.job().run().await.unwrap_err())[0], RETURN);
    let error = shop.job().execute(RETURN, CommandOptions::default()).await.unwrap_err();
    assert_eq!(advised(&error), [Command::Accept], "{error}");
    shop.execute(Command::Accept).await;
    shop.job().run().await.unwrap();
    assert_eq!(shop.database.rows(), sums(INPUTS));
    assert_eq!(shop.letters.visible(), ["3 is invalid", "23 is invalid"]);
}

#[tokio::test]
async fn a_repair_ends_the_open_transaction_of_a_lost_coordinator() {
    let mut shop = Shop::crashed(Fate::HeldBefore).await;
    shop.world.stop_coordinator().await;
    fs::remove_dir_all(shop.world.dir.path().join("data")).unwrap();
    shop.world.start_coordinator().await;
    assert!(shop.database.has_open_transaction());
    shop.execute(RETURN).await;
    assert!(!shop.database.has_open_transaction(), "the crashed owner's transaction could still commit");
    shop.job().run().await.unwrap();
    shop.assert_exact().await;
}

#[tokio::test]
async fn a_new_start_needs_no_pending_commit() {
    let shop = Shop::crashed(Fate::HeldAfter).await;
    (0..2).for_each(|_| shop.letters.fail("commit", ratified::SinkError::lost("the spool is missing")));
    shop.job().run().await.unwrap_err();
    shop.execute(Command::Seek(SeekTarget::Start)).await;
    shop.letters.clear_failures();
    shop.job().run().await.unwrap();
    assert_eq!(shop.database.rows(), [sums(20), sums(INPUTS)].concat());
}

#[tokio::test]
async fn a_backup_has_the_state_for_either_outcome() {
    let shop = Shop::crashed(Fate::HeldBefore).await;
    let file = shop.world.dir.path().join("backup");
    let report = JobBackup::default().state_store(shop.store()).write(&shop.world.api(), &file).await.unwrap();
    let copies = fs::read_dir(shop.world.dir.path().join("backup.state/state")).unwrap().count();
    assert_eq!((report.snapshots, copies), (2, 2));
}
