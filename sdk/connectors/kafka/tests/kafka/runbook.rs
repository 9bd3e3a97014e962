//! The runbook's remedies for Kafka. Each test follows the text, and compares the output.

use std::{
    fs::File,
    ops::Range,
    sync::{Mutex, mpsc},
    time::Duration,
};

use ratified::job::{Command, CommandOptions, Job, JobSource, SeekTarget, State};
use ratified_kafka::{KafkaRecord, KafkaSink, KafkaSource, Staging, spi::KafkaStep};
use ratified_servers::{Kafka, Postgres};
use tokio::runtime::Runtime;

use crate::{
    commands::{Numbers, Running, apply, printed, stop_of},
    group::{Fixture, eventually},
    harness::{Cluster, Observer, TIMEOUT},
    sharing::TABLES,
};

/// Holds a sink when it first reaches a step, until this is dropped.
struct Hold {
    reached: mpsc::Receiver<()>,
    _release: mpsc::Sender<()>,
}

impl Hold {
    fn at(held: KafkaStep) -> (Self, impl Fn(KafkaStep) + Send + Sync + 'static) {
        let (reach, reached) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let released = Mutex::new(released);
        let hook = move |step| {
            if step == held && reach.send(()).is_ok() {
                let _ = released.lock().unwrap().recv();
            }
        };
        (Self { reached, _release: release }, hook)
    }

    fn wait(&self) {
        self.reached.recv_timeout(TIMEOUT).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn after_a_missed_commit_more_input_is_exact_and_an_abort_stops_the_job() {
    let fixture = Fixture::on(Cluster::of(Kafka::cluster(3)), 1).await;
    let cluster = &fixture.cluster;
    let names @ [waits, aborts] = ["waits", "aborts"];
    let topics = |name: &str| [format!("{name}-even"), format!("{name}-odd")];
    for [even, odd] in names.map(topics) {
        cluster.topic_on(&even, &[2]).await;
        cluster.topic_on(&odd, &[0]).await;
    }
    let sink = |name| {
        let sink = KafkaSink::builder(cluster.connection(), topics(name).each_ref());
        sink.transaction_timeout(Duration::from_secs(600))
    };
    let job = |name: &str, sink: KafkaSink| {
        let [even, odd] = topics(name);
        let route = move |number: u64| {
            KafkaRecord::new(if number.is_multiple_of(2) { even.as_str() } else { odd.as_str() }, number.to_string())
        };
        let source = KafkaSource::new(cluster.connection(), &fixture.input, name).unwrap();
        let job = Job::named(name).source(source.until_end().json()).map(route).sink(sink);
        job.coordinator(fixture.url()).checkpoint_interval(Duration::from_secs(60)).stop_on_signals(false)
    };
    let again = |name| job(name, sink(name).build().unwrap());
    let rows = |name| topics(name).map(|topic| cluster.visible(&topic).join(" "));

    fixture.put(0, 0..2);
    let mut holds = Vec::new();
    let running = names.map(|name| {
        let (hold, hook) = Hold::at(KafkaStep::End);
        holds.push(hold);
        Running::start(job(name, sink(name).on_step(hook).build().unwrap()))
    });
    holds.iter().for_each(Hold::wait);
    // Kafka skips a partition without a leader when it ends a transaction.
    cluster.server_mut().stop(2);
    drop(holds);
    for [_, odd] in names.map(topics) {
        fixture.await_records(&odd, 1);
    }
    cluster.server_mut().start_again(2);
    for job in running {
        job.end().await;
    }
    for [even, _] in names.map(topics) {
        assert_eq!(Observer::new(&cluster.brokers).await_stable(&even, 0), 0, "Kafka has not missed the commit");
    }

    cluster.server().abort_hanging(&topics(aborts)[0], 0, 0);
    fixture.put(0, 2..4);
    Running::start(again(waits)).end().await;
    assert_eq!(rows(waits), ["0 2", "1 3"]);

    let stop = again(aborts).with_commands().run().await.unwrap_err().to_string();
    assert!(stop.contains("aborts-even [0] at the offsets 0..1"), "{stop}");
    cluster.put(&topics(aborts)[0], 0, "k", "0");
    again(aborts).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    again(aborts).run().await.unwrap();
    assert_eq!(rows(aborts), ["0 2", "1 3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_abort_in_the_marker_topic_repeats_only_a_commit_that_the_job_has_not_recorded() {
    let fixture = Fixture::on(Cluster::of(Kafka::cluster(3)), 1).await;
    let cluster = &fixture.cluster;
    // If the transaction coordinator moved, the sink would end the marker's transaction itself.
    cluster.topic_on("__transaction_state", &[0]).await;
    let names @ [waits, diskless, dies, seeks] = ["waits", "diskless", "dies", "seeks"];
    for name in names {
        cluster.markers_on(name, 2).await;
        cluster.topic_on(name, &[0]).await;
    }
    let sink = |name: &str| {
        KafkaSink::builder(cluster.connection(), [name]).prefix(name).transaction_timeout(Duration::from_secs(600))
    };
    let job = |name: &'static str, sink: KafkaSink| {
        let source = KafkaSource::new(cluster.connection(), &fixture.input, name).unwrap().until_end().json();
        let job = Job::named(name).source(source).map(move |number: u64| KafkaRecord::new(name, number.to_string()));
        let job = job.sink(sink).checkpoint_interval(Duration::from_secs(60)).stop_on_signals(false);
        if name == diskless { job.state_in_destination() } else { job.coordinator(fixture.url()) }
    };
    let again = |name| job(name, sink(name).build().unwrap());

    fixture.put(0, 0..2);
    let mut holds = Vec::new();
    let mut held = |name| {
        let (hold, hook) = Hold::at(KafkaStep::End);
        holds.push(hold);
        job(name, sink(name).on_step(hook).build().unwrap())
    };
    let running = [waits, diskless].map(|name| Running::start(held(name)));
    let dying = Runtime::new().unwrap();
    for name in [dies, seeks] {
        dying.spawn(held(name).run());
    }
    holds.iter().for_each(Hold::wait);
    // The held threads still commit, but no task is left to record the outcome.
    dying.shutdown_background();
    cluster.server_mut().stop(2);
    drop(holds);
    for name in names {
        fixture.await_records(name, 2);
    }
    cluster.server_mut().start_again(2);
    for name in names {
        let markers = format!("{name}.markers");
        let partition = sink(name).build().unwrap().partition_of(&name.parse().unwrap());
        let start = Observer::new(&cluster.brokers).await_open(&markers, partition);
        cluster.server().abort_hanging(&markers, partition.cast_unsigned(), start.cast_unsigned());
    }
    for job in running {
        job.end().await;
    }

    fixture.put(0, 2..4);
    let first_missing = Command::Seek(SeekTarget::At(format!("{}:0=2", fixture.input)));
    again(seeks).execute(first_missing, CommandOptions::default().force(true)).await.unwrap();
    for name in [waits, diskless] {
        let error = again(name).run().await.unwrap_err().to_string();
        assert!(error.contains("has no marker"), "{error}");
        again(name).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    }
    for name in names {
        again(name).run().await.unwrap();
    }
    assert_eq!(names.map(|name| cluster.visible(name).join(" ")), ["0 1 2 3", "0 1 2 3", "0 1 0 1 2 3", "0 1 2 3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncated_output_is_completed_by_a_seek_or_a_reload_and_accept_leaves_a_gap() {
    let cluster = Cluster::start();
    let mut fixtures = Vec::new();
    let mut cuts = Vec::new();
    for _ in 0..3 {
        let fixture = Fixture::on(cluster.clone(), 1).await;
        fixture.put(0, 0..2);
        fixture.plain().run().await.unwrap();
        fixture.expect_output(2);
        let segment = cluster.server().data(0).join(format!("{}-0/{:020}.log", fixture.output, 0));
        let segment = File::options().write(true).open(segment).unwrap();
        cuts.push((segment.metadata().unwrap().len(), segment));
        fixture.put(0, 2..7);
        fixture.plain().run().await.unwrap();
        fixture.put(0, 7..8);
        fixtures.push(fixture);
    }
    cluster.server_mut().kill(0);
    for (length, segment) in cuts {
        segment.set_len(length).unwrap();
    }
    cluster.server_mut().start_again(0);
    let [seeks, reloads, accepts] = [0, 1, 2].map(|index| &fixtures[index]);

    let error = stop_of(reloads.plain()).await;
    assert!(error.contains("the job's output reached offset") && error.contains("empty the destination"), "{error}");
    cluster.empty_topic(&reloads.output, 1).await;
    apply(reloads.plain(), Command::Seek(SeekTarget::Start)).await;

    // The markers have survived, so they do not show where the output ends.
    let rejected = seeks.plain().execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await;
    let error = rejected.unwrap_err().to_string();
    assert!(error.contains("cannot tell how far"), "{error}");
    apply(seeks.plain(), Command::Seek(SeekTarget::At(format!("{}:0=2", seeks.input)))).await;

    apply(accepts.plain(), Command::Accept).await;
    for fixture in &fixtures {
        fixture.plain().run().await.unwrap();
    }
    seeks.expect_output(8);
    reloads.expect_output(8);
    assert_eq!(accepts.sorted_output(), [0, 1, 7]);
}

/// Runs copies of a group until they have loaded these numbers.
async fn load(fixture: &Fixture, server: &Postgres, copies: usize, numbers: Range<u64>) {
    let earlier = fixture.owners().await;
    let running = Vec::from_iter((0..copies).map(|_| Running::start(fixture.to_table(server))));
    eventually("all copies", async || copies == 1 || fixture.owners().await.difference(&earlier).count() == copies)
        .await;
    fixture.spread(numbers.clone(), 4);
    let has_all = format!("SELECT array_agg(k) @> ARRAY{:?}::bigint[] FROM rows", Vec::from_iter(numbers));
    running[0].until("the rows", || server.sql(&has_all) == "t").await;
    futures_util::future::join_all(running.into_iter().map(Running::stop)).await;
}

/// Removes the output of offset 1, after a second copy has taken two of the four partitions and written offset 2.
async fn lose_commits_of_first_lead(fixture: &Fixture, server: &Postgres) {
    load(fixture, server, 1, 0..4).await;
    let lead = server.sql("SELECT DISTINCT client FROM ratified.marker");
    let of_lead = format!("client = '{lead}' OR sink LIKE '%:{lead}'");
    let tables = ["marker", "staged"];
    for table in tables {
        server.sql(&format!("CREATE TABLE old_{table} AS SELECT * FROM ratified.{table} WHERE {of_lead}"));
    }
    load(fixture, server, 1, 4..8).await;
    load(fixture, server, 2, 8..12).await;
    for table in tables {
        server.sql(&format!("DELETE FROM ratified.{table} WHERE {of_lead}"));
        server.sql(&format!("INSERT INTO ratified.{table} TABLE old_{table}"));
    }
    server.sql("DELETE FROM rows WHERE k BETWEEN 4 AND 7");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_seek_for_a_groups_gap_restores_every_partition_and_accept_restores_none() {
    for seeks in [true, false] {
        let fixture = Fixture::new(4).await;
        let server = Postgres::start();
        server.sql(TABLES);
        lose_commits_of_first_lead(&fixture, &server).await;
        let execute = async |command| fixture.to_table(&server).execute(command, CommandOptions::default()).await;
        let error = execute(Command::Seek(SeekTarget::Destination)).await.unwrap_err().to_string();
        assert!(error.contains("from offset 1 to 2, but has later output"), "{error}");
        let (accept, seek) = error.split_once("Only if").unwrap();
        if seeks {
            server.sql("DELETE FROM rows WHERE k >= 4");
        }
        execute(printed(if seeks { seek } else { accept })).await.unwrap();
        load(&fixture, &server, 1, 12..16).await;
        let rows = server.sql("SELECT k FROM rows ORDER BY k");
        let expected = (0..16).filter(|number| seeks || !(4..8).contains(number));
        assert_eq!(Vec::from_iter(rows.lines().map(|k| k.parse::<u64>().unwrap())), Vec::from_iter(expected));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staged_rows_that_retention_has_removed_are_written_again() {
    let fixture = Fixture::new(1).await;
    let sink = || {
        KafkaSink::json(fixture.cluster.connection(), &fixture.output)
            .options(|sink| sink.prefix(&fixture.output).staging(Staging::Topic))
    };
    let job = |sink| {
        Job::named(&fixture.job)
            .source(fixture.source().until_end().json::<u64>())
            .sink(sink)
            .coordinator(fixture.url())
            .stop_on_signals(false)
    };
    fixture.put(0, 0..2);
    job(sink()).run().await.unwrap();
    fixture.put(0, 2..4);
    let (hold, hook) = Hold::at(KafkaStep::Prepared);
    let stopping = tokio::spawn(stop_of(job(sink().options(|sink| sink.on_step(hook)))));
    hold.wait();
    fixture.cluster.empty_topic(&format!("{}.staging", fixture.output), 16).await;
    drop(hold);
    let error = stopping.await.unwrap();
    assert!(error.contains("staged rows are lost"), "{error}");
    assert_eq!(printed(&error), Command::Seek(SeekTarget::Destination), "{error}");
    apply(job(sink()), printed(&error)).await;
    job(sink()).run().await.unwrap();
    fixture.expect_output(4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_output_is_loaded_again_and_lost_markers_are_accepted() {
    let fixture = Fixture::new(1).await;
    let job = || {
        let sink =
            KafkaSink::json(fixture.cluster.connection(), &fixture.output).options(|sink| sink.prefix(&fixture.output));
        Job::named(&fixture.job)
            .source(fixture.source().until_end().json::<u64>())
            .sink(sink)
            .coordinator(fixture.url())
            .stop_on_signals(false)
    };
    fixture.put(0, 0..2);
    job().run().await.unwrap();
    fixture.cluster.delete_topic(&fixture.output).await;
    fixture.cluster.server().create_topic(&fixture.output, 1, &[]);
    let error = stop_of(job()).await;
    assert_eq!(printed(&error), Command::Seek(SeekTarget::Start), "{error}");
    apply(job(), printed(&error)).await;
    job().run().await.unwrap();
    fixture.expect_output(2);

    fixture.cluster.delete_topic(&format!("{}.markers", fixture.output)).await;
    fixture.put(0, 2..4);
    let error = stop_of(job()).await;
    assert!(error.contains("`accept`"), "{error}");
    apply(job(), Command::Accept).await;
    job().run().await.unwrap();
    fixture.expect_output(4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_input_topic_is_read_from_its_start_or_its_end() {
    let mut fixture = Fixture::new(1).await;
    fixture.put(0, 0..1);
    fixture.plain().run().await.unwrap();
    for (target, present, later) in [(SeekTarget::Start, 1..2, 2..3), (SeekTarget::End, 100..102, 3..4)] {
        fixture.input = fixture.cluster.topic("other", 1, &[]);
        fixture.put(0, present);
        let error = stop_of(fixture.plain()).await;
        assert!(error.contains("`seek --to start` or `seek --to end`"), "{error}");
        apply(fixture.plain(), Command::Seek(target)).await;
        fixture.put(0, later);
        fixture.plain().run().await.unwrap();
    }
    fixture.expect_output(4);
}

fn sums<J: JobSource<Value = u64>>(fixture: &Fixture, source: J) -> Numbers<J> {
    let add = |sum: &mut u64, number: u64, emit: &mut Vec<u64>| {
        *sum += number;
        emit.push(*sum);
        Ok(())
    };
    let job = Job::named(&fixture.job).source(source).stateful(State::version(1), add).sink(fixture.sink());
    job.coordinator(fixture.url()).stop_on_signals(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_job_that_becomes_a_group_rebuilds_its_state_and_repeats_all_output() {
    let fixture = Fixture::new(1).await;
    fixture.put(0, 1..3);
    sums(&fixture, fixture.source().until_end().json()).run().await.unwrap();
    let group = || sums(&fixture, fixture.group().json());
    let take_over = Command::Seek(SeekTarget::At("committed".to_owned()));
    let error = group().execute(take_over, CommandOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains("repeat all output"), "{error}");
    apply(group(), printed(&error)).await;
    let running = Running::start(group());
    running.until("the output", || fixture.cluster.visible(&fixture.output).len() >= 4).await;
    running.stop().await;
    assert_eq!(fixture.cluster.visible(&fixture.output), ["1", "3", "1", "3"]);
}
