//! Worker processes scale from 1 to 3 to 2 under kills and a freeze, while records and partitions are added.
//!
//! The test runs itself as each worker. `KAFKA_SCALING_KILLS` sets the number of kills among three workers.

use std::{
    env,
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use ratified::job::{DeadLetter, Job, JobSource, Pipeline, State};
use ratified_kafka::{KafkaGroup, KafkaSink};
use ratified_servers::{
    process,
    registry::{Gateway, Registry},
    tally,
};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    group::{Fixture, eventually, short_sessions},
    harness::TIMEOUT,
    registry::{framed, record, register, secured},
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
    /// The URL and authority of a registry. The job then reads Avro and has no state.
    registry: Option<(String, std::path::PathBuf)>,
}

#[derive(Deserialize)]
struct Input {
    stream: usize,
    number: u64,
}

/// Changes the records while they are fed.
#[derive(Default)]
struct Controls {
    streams: AtomicUsize,
    /// 0 for JSON. The second schema has its fields in the other order.
    schemas: [AtomicU32; 2],
    is_done: AtomicBool,
}

impl Controls {
    fn encode(&self, stream: usize, number: u64) -> Vec<u8> {
        let long = |value: u64| [(value << 1) as u8 | 0x80, (value >> 6) as u8 | 0x80, (value >> 13) as u8];
        match self.schemas.each_ref().map(|id| id.load(Ordering::SeqCst)) {
            [0, _] => format!("[{stream},{number}]").into(),
            [id, 0] => framed(id, [long(stream as u64), long(number)].as_flattened()),
            [_, id] => framed(id, [long(number), long(7), long(stream as u64)].as_flattened()),
        }
    }
}

impl Setup {
    /// Appends a running count of its partition's records to each input.
    async fn work(self) {
        let brokers = short_sessions(&self.brokers);
        let group = KafkaGroup::new(brokers, &self.inputs).unwrap().discovery(Duration::from_millis(500)).unwrap();
        if let Some((url, ca_file)) = &self.registry {
            let inputs =
                Job::named(&self.job).source(group.avro::<Input>(&secured(url, ca_file).bearer_token("token")));
            return self.run(inputs.map(|input| (input.stream, input.number, input.number))).await;
        }
        let inputs = Job::named(&self.job).source(group.json::<(usize, u64)>());
        let counted = inputs.stateful(State::version(1), |count: &mut u64, (stream, number), emit| {
            *count += 1;
            emit.push((stream, number, *count));
            Ok(())
        });
        self.run(counted).await;
    }

    async fn run<J: JobSource, const FIRST: bool>(&self, outputs: Pipeline<J, (usize, u64, u64), FIRST>) {
        let brokers = short_sessions(&self.brokers);
        let on_point = self.hook();
        outputs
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
        let faults = self.faults.clone();
        let id = std::process::id();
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
    fn feed(&self, controls: &Controls) -> (Vec<String>, Vec<String>) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers).set("enable.idempotence", "true");
        let producer: BaseProducer = config.create().unwrap();
        let mut counts = [0; 64];
        let mut outputs = Vec::new();
        let mut invalid = Vec::new();
        while !controls.is_done.load(Ordering::SeqCst) {
            for (stream, count) in counts.iter_mut().enumerate().take(controls.streams.load(Ordering::SeqCst)) {
                let topic = &self.inputs[stream % 2];
                let partition = stream as i32 / 2;
                while *count == 0
                    && producer.client().fetch_metadata(Some(topic), TIMEOUT).unwrap().topics()[0].partitions().len()
                        <= stream / 2
                {}
                let send = |value: &[u8]| {
                    producer.send(BaseRecord::<(), [u8]>::to(topic).partition(partition).payload(value)).unwrap()
                };
                *count += 1;
                send(&controls.encode(stream, *count));
                outputs.push(format!("[{stream},{count},{count}]"));
                if *count % 20 == 0 {
                    invalid.push(format!("invalid {stream} {count}"));
                    send(invalid.last().unwrap().as_bytes());
                }
            }
            thread::sleep(Duration::from_millis(100));
            producer.flush(TIMEOUT).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
        (outputs, invalid)
    }
}

/// Killed when dropped.
pub(crate) struct Worker(pub(crate) Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until these workers, and no others, own partitions.
async fn settle(fixture: &Fixture, workers: &[Worker]) {
    eventually("the partitions to move", async || {
        let owners = fixture.owners().await;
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
    scale(4, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_share_64_partitions_of_avro_through_a_schema_change_and_a_registry_outage() {
    if let Ok(setup) = env::var(WORKER) {
        return serde_json::from_str::<Setup>(&setup).unwrap().work().await;
    }
    let server = Registry::start();
    let schema =
        |names: &[&str]| record("Input", names.iter().map(|name| json!({"name": name, "type": "long"})).collect());
    let ids = [&["stream", "number"][..], &["number", "added", "stream"]]
        .map(|names| register(&server, "input", schema(names)));
    scale(64, Some((server.gateway(), ids))).await;
}

async fn scale(partitions: u32, avro: Option<(Gateway, [u32; 2])>) {
    let fixture = Fixture::new(partitions / 2).await;
    let faults = tempfile::tempdir().unwrap();
    let setup = Setup {
        brokers: fixture.cluster.brokers.clone(),
        coordinator: fixture.url(),
        job: fixture.job.clone(),
        inputs: [fixture.input.clone(), fixture.cluster.topic("growing", partitions / 2 - 1, &[])],
        output: fixture.output.clone(),
        rejects: fixture.cluster.topic("rejects", 1, &[]),
        faults: faults.path().to_owned(),
        registry: avro.as_ref().map(|(gateway, _)| (gateway.url(), gateway.ca_file())),
    };
    let controls = Arc::new(Controls::default());
    controls.streams.store(partitions as usize - 1, Ordering::SeqCst);
    controls.schemas[0].store(avro.as_ref().map_or(0, |(_, ids)| ids[0]), Ordering::SeqCst);
    let feeder = thread::spawn({
        let setup = setup.clone();
        let controls = controls.clone();
        move || setup.feed(&controls)
    });

    setup.kill(setup.spawn(), "Applied").await;
    let mut workers = vec![setup.spawn()];
    settle(&fixture, &workers).await;
    workers.extend([setup.spawn(), setup.spawn()]);
    settle(&fixture, &workers).await;
    fixture.cluster.grow_topic(&setup.inputs[1], (partitions / 2).try_into().unwrap()).await;
    controls.streams.store(partitions as usize, Ordering::SeqCst);
    if let Some((gateway, ids)) = &avro {
        gateway.fail_with(Some(503));
        controls.schemas[1].store(ids[1], Ordering::SeqCst);
        eventually("the outage", async || gateway.refused() >= 6).await;
        gateway.fail_with(None);
    }
    let kills = env::var("KAFKA_SCALING_KILLS").map_or(1, |kills| kills.parse().unwrap());
    for (kill, point) in FAULT_POINTS.iter().cycle().take(kills).enumerate() {
        setup.kill(workers.remove(0), point).await;
        workers.push(setup.spawn());
        settle(&fixture, &workers).await;
        // The partitions of the frozen worker move only once its session has expired.
        setup.freeze(&workers[0], FAULT_POINTS[(kill + 2) % FAULT_POINTS.len()]).await;
        tally::fault("SIGSTOP group worker");
        settle(&fixture, &workers[1..]).await;
        process::resume(workers[0].0.id());
        settle(&fixture, &workers).await;
    }
    setup.kill(workers.remove(2), "End").await;
    settle(&fixture, &workers).await;

    controls.is_done.store(true, Ordering::SeqCst);
    check(&fixture, &setup, workers, feeder.join().unwrap());
}

fn check(
    fixture: &Fixture,
    setup: &Setup,
    mut workers: Vec<Worker>,
    (mut outputs, mut invalid): (Vec<String>, Vec<String>),
) {
    fixture.await_records(&setup.output, outputs.len() as u64);
    fixture.await_records(&setup.rejects, invalid.len() as u64);
    workers.iter().for_each(|worker| process::terminate(worker.0.id()));
    assert!(workers.iter_mut().all(|worker| worker.0.wait().unwrap().success()));

    // A stable sort by stream also compares the order within each partition.
    let mut found = fixture.cluster.read_with_java(&setup.output);
    [&mut found, &mut outputs]
        .into_iter()
        .for_each(|all| all.sort_by_key(|text| text.split(',').next().map(str::to_owned)));
    assert_eq!(found, outputs);
    let content = |text: &String| serde_json::from_str::<DeadLetter>(text).unwrap().content;
    let mut letters: Vec<_> = fixture.cluster.visible(&setup.rejects).iter().map(content).collect();
    letters.sort();
    invalid.sort();
    assert_eq!(letters, invalid);
}
