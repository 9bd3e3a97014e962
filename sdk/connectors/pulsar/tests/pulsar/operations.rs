//! Seeded mixes of routine broker work and kills. The job stops if and only if unread input is gone, or a discarded
//! backlog has left no proof that it is not.

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::{
    job::{Command, CommandOptions},
    prelude::*,
};
use ratified_servers::process::wait_for;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::{
    Broker, connect, numbers,
    source::{bare_topic, copied, copy, expire, trim},
};

struct World<'a> {
    broker: &'a mut Broker,
    has_two_brokers: bool,
    topic: String,
    dir: TempDir,
    random: StdRng,
    produced: u64,
    discards: usize,
    /// The messages that `accept` has given up.
    lost: BTreeSet<u64>,
    history: Vec<&'static str>,
}

impl World<'_> {
    fn admin(&self, path: &str, body: &str) {
        self.broker.topic_admin("POST", &self.topic, path, body);
    }

    fn produce(&mut self) {
        let numbers = self.produced..self.produced + self.random.random_range(1..20);
        self.produced = numbers.end;
        let messages: Value = numbers.map(|n| json!({"value": n.to_string()})).collect();
        self.broker
            .call(&json!({"command": "produce", "topic": self.topic, "batch": self.random.random_range(1_u8..6),
            "messages": messages}));
    }

    /// Work that deletes nothing unread.
    fn routine(&mut self) {
        let steps = ["produce", "produce", "unload", "trim", "long TTL", "age quota", "move", "restart"];
        let step = steps[self.random.random_range(0..if self.has_two_brokers { 8 } else { 6 })];
        self.history.push(step);
        match step {
            "produce" => self.produce(),
            "unload" => drop(self.broker.topic_admin("PUT", &self.topic, "/unload", "")),
            "trim" => trim(self.broker, &self.topic),
            "long TTL" => {
                let seconds = if self.random.random_bool(0.5) { 3600 } else { 0 };
                self.admin(&format!("/messageTTL?messageTTL={seconds}"), "");
            }
            "age quota" => {
                let quota = r#"{"limitTime": 3600, "limitSize": -1, "policy": "consumer_backlog_eviction"}"#;
                self.admin("/backlogQuota?backlogQuotaType=message_age", quota);
            }
            "move" => self.broker.move_topic(&self.topic, self.random.random_range(0..2)),
            _ => {
                self.broker.move_topic(&self.topic, 1);
                self.broker.kill(1);
                self.broker.start_again(1);
                wait_for("the topic", || {
                    self.broker.try_admin("GET", &format!("v2/persistent/{}/stats", self.topic), "").ok()
                });
            }
        }
    }

    async fn kill_a_running_job(&mut self) {
        self.history.push("start");
        let source = PulsarSource::<u64>::json(&connect(self.broker), &self.topic).unwrap();
        let job = Job::named("copy").source(source).sink(FileSink::json(self.dir.path().join("out")));
        let job = job.dead_letters(FileSink::json(self.dir.path().join("rejects")));
        let job = job.state_dir(self.dir.path().join("state")).checkpoint_interval(Duration::from_millis(50));
        let running = tokio::spawn(job.run());
        (0..3).for_each(|_| self.routine());
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..200))).await;
        running.abort();
        let ended = running.await;
        assert!(ended.is_err(), "{ended:?} after {:?}", self.history);
        self.history.push("kill");
    }

    /// The broker evicts all entries but the last.
    fn exceed_the_quota(&mut self) {
        self.produce();
        let acknowledged = || {
            let stats = self.broker.topic_admin("GET", &self.topic, "/internalStats", "");
            stats["cursors"]["ratified-copy"]["markDeletePosition"].clone()
        };
        let before = acknowledged();
        let path = "/backlogQuota?backlogQuotaType=destination_storage";
        self.admin(path, r#"{"limitTime": -1, "limitSize": 1, "policy": "consumer_backlog_eviction"}"#);
        wait_for("the eviction", || (acknowledged() != before).then_some(()));
        self.broker.topic_admin("DELETE", &self.topic, path, "");
    }

    /// Passes over unread messages, which the broker may or may not delete before the job returns.
    async fn discard_the_backlog(&mut self) {
        self.produce();
        let way = ["clear", "expire", "evict"][self.discards % 3];
        self.discards += 1;
        self.history.push(way);
        match way {
            "clear" => self.admin("/subscription/ratified-copy/skip_all", ""),
            "expire" => {
                self.admin("/messageTTL?messageTTL=1", "");
                // The messages must be older than the TTL. A longer wait changes nothing.
                tokio::time::sleep(Duration::from_secs(1)).await;
                expire(self.broker, &self.topic);
            }
            _ => self.exceed_the_quota(),
        }
        if self.random.random_bool(0.5) {
            self.history.push("trim");
            trim(self.broker, &self.topic);
        }
        self.check().await;
        self.admin("/messageTTL?messageTTL=0", "");
        self.produce();
    }

    /// Whether the backlog was discarded, and the ledger of the job's position is gone. Later ones may then be gone
    /// too.
    fn lacks_proof(&self, error: &str) -> bool {
        let since_check = self.history.rsplit(|step| *step == "check").next().unwrap();
        let stats = self.broker.topic_admin("GET", &self.topic, "/internalStats", "");
        let is_own = |ledger: &Value| error.contains(&format!("after {}:", ledger["ledgerId"]));
        matches!(since_check, ["clear" | "expire" | "evict", ..])
            && !stats["ledgers"].as_array().unwrap().iter().any(is_own)
    }

    async fn check(&mut self) {
        let job = || copy(self.broker, &self.topic, &self.dir, PulsarStart::Earliest);
        if let Err(error) = job().run().await {
            let known: BTreeSet<_> =
                [copied(&self.dir), numbers(self.broker, &self.topic)].concat().into_iter().collect();
            let gone: Vec<_> = (0..self.produced).filter(|n| !known.contains(n) && !self.lost.contains(n)).collect();
            let error = error.to_string();
            assert!(error.contains("may be gone"), "{error} after {:?}", self.history);
            assert!(!gone.is_empty() || self.lacks_proof(&error), "{error} after {:?}", self.history);
            job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
            job().run().await.unwrap();
            self.lost.extend(gone);
        }
        let expected: Vec<_> = (0..self.produced).filter(|n| !self.lost.contains(n)).collect();
        assert_eq!(copied(&self.dir), expected, "{:?}", self.history);
        self.history.push("check");
    }
}

async fn mix(broker: &mut Broker, has_two_brokers: bool, seed: u64, rounds: u32) {
    println!("seed {seed}");
    let topic = bare_topic(broker, 0);
    let dir = tempdir().unwrap();
    let random = StdRng::seed_from_u64(seed);
    let mut world = World {
        broker,
        has_two_brokers,
        topic,
        dir,
        random,
        produced: 0,
        discards: 0,
        lost: BTreeSet::new(),
        history: Vec::new(),
    };
    world.check().await;
    for round in 0..rounds {
        // Every third round discards, so that each way occurs.
        match if round % 3 == 2 { 2 } else { world.random.random_range(0_u8..2) } {
            0 => (0..4).for_each(|_| world.routine()),
            1 => world.kill_a_running_job().await,
            _ => world.discard_the_backlog().await,
        }
        world.check().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_stops_if_and_only_if_unread_input_is_gone() {
    mix(&mut Broker::shared(), false, 1, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_a_job_stops_if_and_only_if_unread_input_is_gone_on_two_brokers() {
    let mut brokers = Broker::cluster();
    for seed in std::env::var("PULSAR_SEED").map_or(2..4, |seed| seed.parse().map(|seed| seed..seed + 1).unwrap()) {
        mix(&mut brokers, true, seed, 9).await;
    }
}
