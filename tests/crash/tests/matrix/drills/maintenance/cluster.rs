//! The three brokers, and the events that happen to them.

use std::{
    fs,
    path::{Path, PathBuf},
    thread::{self, sleep},
    time::{Duration, Instant},
};

use ratified_crash::{SeededRng, process::CHILD_TIMEOUT};
use ratified_servers::Kafka;
use rdkafka::{
    ClientConfig,
    consumer::{BaseConsumer, Consumer as _},
    metadata::{Metadata, MetadataPartition},
};

use super::log::Log;

pub(super) const NODES: usize = 3;
const SETTINGS: [&str; 2] = [
    "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
    "auto.leader.rebalance.enable=false",
];
/// It has one partition, so the jobs and the baseline always have the same transaction coordinator.
const TRANSACTIONS: &str = "__transaction_state";
/// Shorter than the brokers' session of 3 s, so the frozen broker keeps its partitions.
const BRIEF_FREEZE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    RollingRestart,
    Kill,
    Freeze,
    LongFreeze,
    Election,
    TwoElections,
    ElectionsInFreeze,
    Reassignment,
}

impl Event {
    /// The slow events are the rare ones.
    const WEIGHTS: [(Self, usize); 8] = [
        (Self::RollingRestart, 3),
        (Self::Kill, 2),
        (Self::Freeze, 2),
        (Self::LongFreeze, 1),
        (Self::Election, 4),
        (Self::TwoElections, 4),
        (Self::ElectionsInFreeze, 5),
        (Self::Reassignment, 3),
    ];

    /// Each kind once, and then by weight.
    pub(super) fn schedule(rng: &mut SeededRng, count: usize) -> Vec<Self> {
        let mut events = rng.shuffled(Self::WEIGHTS.map(|(event, _)| event).to_vec());
        while events.len() < count {
            events.extend(rng.shuffled(Self::WEIGHTS.map(|(event, weight)| vec![event; weight]).concat()));
        }
        events.truncate(count);
        events
    }

    /// Whether a broker leaves the cluster.
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::RollingRestart | Self::Kill | Self::Freeze | Self::LongFreeze)
    }
}

/// The settings of the harness's own clients, which must get over a failed broker sooner than those that are measured.
pub(super) fn quick_client(brokers: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("reconnect.backoff.max.ms", "500");
    config.set("socket.timeout.ms", "2000").set("socket.connection.setup.timeout.ms", "2000");
    config.set("topic.metadata.refresh.interval.ms", "1000").set("metadata.max.age.ms", "900000");
    config
}

pub(super) struct Cluster {
    client: BaseConsumer,
    pub(super) kafka: Kafka,
    /// The preferred leader of every partition 0, and so the transaction coordinator. The next node leads partition 1.
    first: usize,
    rolling_restarts: usize,
    saved_logs: usize,
    dir: PathBuf,
    log: Log,
}

impl Cluster {
    pub(super) fn start(dir: &Path, log: Log) -> Self {
        let kafka = Kafka::start_with(NODES, &SETTINGS);
        let client = quick_client(&kafka.brokers()).set("topic.metadata.refresh.interval.ms", "-1").create().unwrap();
        Self { client, kafka, first: 0, rolling_restarts: 0, saved_logs: 0, dir: dir.to_owned(), log }
    }

    /// Calls `meanwhile` once the broker of an outage is down. Returns text that identifies that broker.
    /// The event is complete after [`heal`](Self::heal), which holds its last election.
    pub(super) fn inject(&mut self, event: Event, rng: &mut SeededRng, meanwhile: impl FnOnce()) -> String {
        match event {
            Event::Election => self.first = other_than(self.first, rng),
            Event::TwoElections => {
                self.first = other_than(self.first, rng);
                self.heal();
                self.first = other_than(self.first, rng);
            }
            Event::ElectionsInFreeze => self.elect_in_freeze(other_than(self.first, rng)),
            Event::Reassignment => {
                self.first = other_than(self.first, rng);
                self.assign(NODES - 1);
            }
            Event::RollingRestart => {
                self.rolling_restarts += 1;
                return self.outage(event, self.rolling_restarts % NODES, meanwhile);
            }
            Event::Kill | Event::Freeze | Event::LongFreeze => {
                let node = if rng.below(2) == 0 { self.first } else { other_than(self.first, rng) };
                return self.outage(event, node, meanwhile);
            }
        }
        String::new()
    }

    /// Returns when every partition has three replicas in sync, and its preferred leader.
    pub(super) fn heal(&self) {
        self.assign(NODES);
        self.log.write(&format!("electing broker {} for partitions 0", self.first));
        wait_for("the preferred replicas to lead", || {
            let metadata = self.metadata()?;
            let mut partitions = metadata.topics().iter().flat_map(|topic| topic.partitions());
            let is_done = partitions.all(|partition| partition.replicas().first() == Some(&partition.leader()));
            if !is_done {
                self.note(self.kafka.elect(self.first));
            }
            is_done.then_some(())
        });
    }

    fn outage(&mut self, event: Event, node: usize, meanwhile: impl FnOnce()) -> String {
        type Action = fn(&mut Kafka, usize);
        let (stop, seconds): (Action, _) = match event {
            Event::RollingRestart => (Kafka::stop, 0),
            Event::Kill => (Kafka::kill, 3),
            Event::Freeze => (|kafka, node| kafka.pause(node), 8),
            _ => (|kafka, node| kafka.pause(node), 25),
        };
        stop(&mut self.kafka, node);
        self.log.write(&format!("broker {node} is down"));
        meanwhile();
        sleep(Duration::from_secs(seconds));
        if matches!(event, Event::Freeze | Event::LongFreeze) {
            self.kafka.resume(node);
        } else {
            self.save_log(node);
            self.kafka.start_again(node);
        }
        self.log.write(&format!("broker {node} is up"));
        format!(" of broker {node}{}", if node == self.first { " (transaction coordinator)" } else { "" })
    }

    /// Moves the transaction coordinator to `other`, and then to the frozen broker, which lacks its newest records.
    fn elect_in_freeze(&self, other: usize) {
        let frozen = (0..NODES).find(|node| ![self.first, other].contains(node)).unwrap();
        self.kafka.pause(frozen);
        self.log.write(&format!("broker {frozen} is frozen"));
        thread::scope(|scope| {
            // If the frozen broker is the controller, the requests below wait for it.
            scope.spawn(|| {
                sleep(BRIEF_FREEZE);
                self.kafka.resume(frozen);
            });
            for replicas in [[other, self.first, frozen], [frozen, other, self.first]] {
                sleep(BRIEF_FREEZE / 4);
                self.note(self.kafka.reassign(other, TRANSACTIONS, &[replicas.to_vec()]));
                self.note(self.kafka.elect(other));
                self.log.write(&format!("elected broker {} for {TRANSACTIONS}", replicas[0]));
            }
        });
    }

    /// Gives every partition this many replicas, and waits until they are in sync.
    fn assign(&self, count: usize) {
        let replicas =
            |partition: usize| Vec::from_iter((0..count).map(|rank| (self.first + partition + rank) % NODES));
        let is_assigned = |partition: &MetadataPartition| {
            partition.replicas().iter().map(|node| *node as usize).eq(replicas(partition.id() as usize))
        };
        wait_for("the assigned replicas to be in sync", || {
            let mut is_done = true;
            for topic in self.metadata()?.topics() {
                if !topic.partitions().iter().all(is_assigned) {
                    let plan: Vec<_> = (0..topic.partitions().len()).map(replicas).collect();
                    self.note(self.kafka.reassign(self.first, topic.name(), &plan));
                    is_done = false;
                }
                is_done &= topic.partitions().iter().all(|partition| partition.isr().len() == count);
            }
            is_done.then_some(())
        });
        self.log.write(&format!("{count} replicas are in sync"));
    }

    fn metadata(&self) -> Option<Metadata> {
        self.client.fetch_metadata(None, Duration::from_secs(2)).ok()
    }

    /// A request may fail while the controller changes.
    fn note(&self, result: std::io::Result<()>) {
        if let Err(error) = result {
            self.log.print(&format!("an election or reassignment failed: {error}"));
        }
    }

    /// A broker's next start overwrites its log.
    fn save_log(&mut self, node: usize) {
        self.saved_logs += 1;
        let file = self.dir.join(format!("broker-{node}.{:03}.log", self.saved_logs));
        fs::write(file, self.kafka.log(node)).unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..NODES).for_each(|node| self.save_log(node));
    }
}

/// The cluster gets as much time to recover as a job. One request can wait 30 s for a controller.
fn wait_for(what: &str, mut check: impl FnMut() -> Option<()>) {
    let began = Instant::now();
    while check().is_none() {
        assert!(began.elapsed() < CHILD_TIMEOUT, "timed out after {CHILD_TIMEOUT:?} waiting for {what}");
        sleep(POLL_INTERVAL);
    }
}

fn other_than(node: usize, rng: &mut SeededRng) -> usize {
    (node + 1 + rng.index(NODES - 1)) % NODES
}
