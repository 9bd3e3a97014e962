//! Worker processes scale from 1 to 3 to 2 under kills and a freeze, while records and partitions are added.
//!
//! The test runs itself as each worker. `KAFKA_SCALING_KILLS` sets the number of kills among three workers.

use std::{
    env,
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use ratified::job::{DeadLetter, Job, State};
use ratified_kafka::{KafkaGroup, KafkaSink};
use ratified_servers::{process, tally};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use serde::{Deserialize, Serialize};

use crate::{
    group::{Fixture, eventually, short_sessions},
    site::PATIENCE,
};

const WORKER: &str = "KAFKA_SCALING_WORKER";
/// Points of the runtime, and the sink's step inside its Kafka transaction.
const FAULT_POINTS: [&str; 7] = ["LocallyCommitted", "End", "Prepared", "Decided", "PreCommitted", "Applied", "Begun"];

#[derive(Clone, Serialize, Deserialize)]
struct Setup {
    brokers: String,
    coordinator: String,
    job: String,
    inputs: [String; 2],
    output: String,
    rejects: String,
    /// A worker freezes itself at a point if this directory has the file `<pid>-<point>`.
    faults: std::path::PathBuf,
}

impl Setup {
    /// Appends a running count of its partition's records to each input.
    async fn work(self) {
        let brokers = short_sessions(&self.brokers);
        let group =
            KafkaGroup::new(brokers.clone(), &self.inputs).unwrap().discovery(Duration::from_millis(500)).unwrap();
        let on_point = self.hook();
        Job::named(&self.job)
            .source(group.json::<(usize, u64)>())
            .stateful(State::version(1), |count: &mut u64, (stream, number), emit| {
                *count += 1;
                emit.push((stream, number, *count));
                Ok(())
            })
            .sink(
                KafkaSink::json(brokers.clone(), &self.output)
                    .options(|sink| sink.prefix(&self.job).on_step(self.hook())),
            )
            .dead_letters(KafkaSink::json(brokers, &self.rejects).options(|sink| sink.prefix(&self.job)))
            .coordinator(&self.coordinator)
            .sink_options(move |options| options.on_point(on_point))
            .run()
            .await
            .unwrap();
    }

    fn hook<T: std::fmt::Debug>(&self) -> impl Fn(T) + Send + Sync + use<T> {
        let (faults, id) = (self.faults.clone(), std::process::id());
        move |point| {
            if std::fs::remove_file(faults.join(format!("{id}-{point:?}"))).is_ok() {
                process::pause(id);
            }
        }
    }

    fn spawn(&self) -> Worker {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
        Worker(command.env(WORKER, serde_json::to_string(self).unwrap()).spawn().unwrap())
    }

    async fn freeze(&self, worker: &Worker, point: &str) {
        let request = self.faults.join(format!("{}-{point}", worker.0.id()));
        std::fs::write(&request, "").unwrap();
        eventually(point, async || !request.exists()).await;
    }

    async fn kill(&self, worker: Worker, point: &str) {
        self.freeze(&worker, point).await;
        tally::fault("SIGKILL group worker");
    }

    /// Feeds one stream of numbered records to each partition. Returns the expected outputs and dead letters.
    fn feed(&self, streams: &AtomicUsize, is_done: &AtomicBool) -> (Vec<String>, Vec<String>) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers).set("enable.idempotence", "true");
        let producer: BaseProducer = config.create().unwrap();
        let (mut counts, mut outputs, mut invalid) = ([0; 4], Vec::new(), Vec::new());
        while !is_done.load(Ordering::SeqCst) {
            for (stream, count) in counts.iter_mut().enumerate().take(streams.load(Ordering::SeqCst)) {
                let (topic, partition) = (&self.inputs[stream % 2], i32::from(stream >= 2));
                while *count == 0
                    && producer.client().fetch_metadata(Some(topic), PATIENCE).unwrap().topics()[0].partitions().len()
                        <= stream / 2
                {}
                let send = |value: &str| {
                    producer.send(BaseRecord::<(), str>::to(topic).partition(partition).payload(value)).unwrap()
                };
                *count += 1;
                send(&format!("[{stream},{count}]"));
                outputs.push(format!("[{stream},{count},{count}]"));
                if *count % 20 == 0 {
                    invalid.push(format!("invalid {stream} {count}"));
                    send(invalid.last().unwrap());
                }
            }
            producer.poll(Duration::from_millis(100));
        }
        producer.flush(PATIENCE).unwrap();
        (outputs, invalid)
    }
}

/// Killed when dropped.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until these workers, and no others, own partitions.
async fn settle(site: &Fixture, workers: &[Worker]) {
    eventually("the partitions to move", async || {
        let owners = site.owners().await;
        let is_owner = |worker: &Worker| owners.iter().any(|owner| owner.contains(&format!(":{}:", worker.0.id())));
        owners.len() == workers.len() && workers.iter().all(is_owner)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_scale_under_kills_and_a_freeze_without_loss_or_duplicates() {
    if let Ok(setup) = env::var(WORKER) {
        return serde_json::from_str::<Setup>(&setup).unwrap().work().await;
    }
    let (site, faults) = (Fixture::new(2).await, tempfile::tempdir().unwrap());
    let setup = Setup {
        brokers: site.cluster.brokers.clone(),
        coordinator: site.url(),
        job: site.job.clone(),
        inputs: [site.input.clone(), site.cluster.topic("growing", 1, &[])],
        output: site.output.clone(),
        rejects: site.cluster.topic("rejects", 1, &[]),
        faults: faults.path().to_owned(),
    };
    let (streams, is_done) = (Arc::new(AtomicUsize::new(3)), Arc::new(AtomicBool::new(false)));
    let feeder = thread::spawn({
        let (setup, streams, is_done) = (setup.clone(), streams.clone(), is_done.clone());
        move || setup.feed(&streams, &is_done)
    });

    setup.kill(setup.spawn(), "Applied").await;
    let mut workers = vec![setup.spawn()];
    settle(&site, &workers).await;
    workers.extend([setup.spawn(), setup.spawn()]);
    settle(&site, &workers).await;
    site.cluster.grow_topic(&setup.inputs[1], 2).await;
    streams.store(4, Ordering::SeqCst);
    let kills = env::var("KAFKA_SCALING_KILLS").map_or(1, |kills| kills.parse().unwrap());
    for (kill, point) in FAULT_POINTS.iter().cycle().take(kills).enumerate() {
        setup.kill(workers.remove(0), point).await;
        workers.push(setup.spawn());
        settle(&site, &workers).await;
        // The partitions of the frozen worker move only once its session has expired.
        setup.freeze(&workers[0], FAULT_POINTS[(kill + 2) % FAULT_POINTS.len()]).await;
        tally::fault("SIGSTOP group worker");
        settle(&site, &workers[1..]).await;
        process::resume(workers[0].0.id());
        settle(&site, &workers).await;
    }
    setup.kill(workers.remove(2), "End").await;
    settle(&site, &workers).await;

    is_done.store(true, Ordering::SeqCst);
    let (mut outputs, mut invalid) = feeder.join().unwrap();
    site.await_records(&setup.output, outputs.len() as u64);
    site.await_records(&setup.rejects, invalid.len() as u64);
    workers.iter().for_each(|worker| process::terminate(worker.0.id()));
    assert!(workers.iter_mut().all(|worker| worker.0.wait().unwrap().success()));

    // A stable sort by stream also compares the order within each partition.
    let mut found = site.cluster.judged(&setup.output);
    [&mut found, &mut outputs].into_iter().for_each(|all| all.sort_by_key(|text| text.as_bytes()[1]));
    assert_eq!(found, outputs);
    let content = |text: &String| serde_json::from_str::<DeadLetter>(text).unwrap().content;
    let mut letters: Vec<_> = site.cluster.visible(&setup.rejects).iter().map(content).collect();
    letters.sort();
    invalid.sort();
    assert_eq!(letters, invalid);
}
