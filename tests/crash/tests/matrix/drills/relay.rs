//! A relay from one topic to another topic and to PostgreSQL. Both servers are killed.

use ratified_crash::{
    job::{Connector, INPUT, JobSpec, OUT, PostgresMode, Row, TABLE, Variant},
    plan::{Fault, PlannedFault},
};

use super::{Drill, Events, catches_a_lost_commit, run, schedule, sized};
use crate::{
    case::{Case, Checked, Destination},
    postgres::{Tables, in_schema},
};

/// The table's steps are between those of the two members.
const POINTS: [&str; 9] =
    ["begun", "table.Prepared", "pre-committed", "prepared", "table.Committed", "local", "decided", "applied", "acked"];
/// Its first six kills include both servers.
pub(super) const SEED: u64 = 700;
const POSTGRES: usize = 0;
const BROKER: usize = 1;
pub(super) const POSTGRES_KILLED: &str = "PostgreSQL killed";

/// The server of a relay's topics.
pub(super) trait Broker: Destination {
    /// How often the broker is the target, in relation to the four kills of job and coordinator and the one of
    /// PostgreSQL.
    fn weight(&self) -> usize;

    /// Creates the job's topics, and fills the input. Even and odd messages keep their order.
    fn fill(&mut self, job: &JobSpec, messages: Vec<String>);

    /// Returns the name of the fault.
    fn inject_fault(&mut self, job: &JobSpec) -> String;
}

pub(super) struct Relay<B> {
    broker: B,
    tables: Tables,
}

impl<B> Relay<B> {
    pub(super) fn new(broker: B) -> Self {
        Self { broker, tables: Tables::start(PostgresMode::Prepared) }
    }
}

impl<B: Broker> Destination for Relay<B> {
    fn connector(&self) -> Connector {
        self.broker.connector()
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        if part == OUT { self.broker.read(job, part) } else { self.tables.read(job, part) }
    }

    fn leftovers(&self, job: &JobSpec) -> Vec<String> {
        self.tables.leftovers(job)
    }

    fn hides_staging(&self) -> bool {
        self.broker.hides_staging()
    }
}

impl<B: Broker> Drill for Relay<B> {
    fn schedules(&self, seed: u64, kills: usize) -> Vec<Vec<PlannedFault>> {
        let mut faults = vec![Fault::KillCoordinator, Fault::KillJobAndCoordinator, Fault::KillJob, Fault::KillJob];
        faults.push(Fault::KillServer(POSTGRES));
        faults.extend(vec![Fault::KillServer(BROKER); self.broker.weight()]);
        vec![schedule(seed, kills, &POINTS, &faults, 600)]
    }

    fn begin(&mut self, job: &mut JobSpec) {
        job.variant = Some(Variant::Relay { database: self.tables.server.url() });
        self.tables.create(job);
        in_schema(
            &self.tables.server,
            job,
            "ALTER TABLE out_even RENAME TO table_even; ALTER TABLE out_odd RENAME TO table_odd",
        );
        // The source cannot decode a JSON string as a number.
        let message = |n| job.parse(n).map_or_else(|unreadable| format!("{unreadable:?}"), |n| n.to_string());
        self.broker.fill(job, (0..job.records).map(message).collect());
    }

    fn crash_server(&mut self, server: usize, job: &JobSpec) -> String {
        if server == BROKER {
            return self.broker.inject_fault(job);
        }
        self.tables.crash(&mut || {});
        POSTGRES_KILLED.to_owned()
    }

    fn check(case: &mut Case<'_, Self>, _: &mut Events) -> Checked {
        case.check_rows(TABLE)?;
        case.check()
    }
}

#[cfg(feature = "topics")]
mod topics {
    use ratified::topic::Message;
    use ratified_servers::Nats;

    use super::*;
    use crate::{case::block_on, topics::Logs};

    impl Broker for Logs {
        fn weight(&self) -> usize {
            usize::from(self.0.is_some())
        }

        fn fill(&mut self, job: &JobSpec, messages: Vec<String>) {
            let producer = "producer".parse().unwrap();
            let messages = messages.into_iter().map(Message::new);
            block_on(async { self.open(job, INPUT).await.publish(&producer, messages).await }).unwrap();
        }

        fn inject_fault(&mut self, _: &JobSpec) -> String {
            let server = self.0.as_mut().unwrap();
            server.kill(0);
            server.start_again(0);
            "NATS killed".to_owned()
        }
    }

    #[test]
    fn slow_local() -> Checked {
        run(sized(12, SEED, 2000, 20), |_| Relay::new(Logs(None)), &[POSTGRES_KILLED])
    }

    #[test]
    fn slow_nats() -> Checked {
        run(sized(12, SEED, 2000, 20), |_| Relay::new(Logs(Some(Nats::start(1)))), &[POSTGRES_KILLED, "NATS killed"])
    }

    #[test]
    fn slow_a_lost_commit_is_caught() {
        catches_a_lost_commit(Relay::new(Logs(None)), "out: lost rows");
    }
}

#[cfg(feature = "pulsar")]
mod pulsar {
    use ratified_servers::Pulsar;
    use serde_json::json;

    use super::*;
    use crate::pulsar::Topics;

    impl Broker for Topics {
        fn weight(&self) -> usize {
            1
        }

        /// Every other pass has deduplication.
        fn fill(&mut self, job: &JobSpec, messages: Vec<String>) {
            let deduplicates = job.state_dir.is_some().to_string();
            self.server.admin("POST", &format!("v2/namespaces/{}/deduplication", self.namespace), &deduplicates);
            self.create(job);
            let topic = self.topic(job, INPUT);
            self.server.create_named_topic(&topic, 2);
            let keyed = |(n, value): (usize, _)| json!({"key": (n % 2).to_string(), "value": value});
            let messages: Vec<_> = messages.into_iter().enumerate().map(keyed).collect();
            self.server.call(
                &json!({"command": "produce", "topic": topic, "batch": 7, "compression": "LZ4", "messages": messages}),
            );
        }

        /// Of two brokers only the second can be killed, so it first takes over the topics and the transaction
        /// coordinator.
        fn inject_fault(&mut self, job: &JobSpec) -> String {
            let last = self.server.brokers() - 1;
            if last > 0 {
                let coordinator = "pulsar/system/transaction_coordinator_assign".to_owned();
                for topic in [self.topic(job, INPUT), self.topic(job, OUT), coordinator] {
                    self.server.move_topic(&format!("{topic}-partition-0"), last);
                }
            }
            self.server.kill(last);
            self.server.start_again(last);
            "Pulsar killed".to_owned()
        }
    }

    fn relay(server: Pulsar) -> Checked {
        run(sized(12, SEED, 1500, 20), |_| Relay::new(Topics::new(server, false)), &[POSTGRES_KILLED, "Pulsar killed"])
    }

    #[test]
    #[ignore = "scripts/campaign pulsar"]
    fn slow_one_broker() -> Checked {
        relay(Pulsar::start(&[]))
    }

    #[test]
    #[ignore = "scripts/campaign pulsar"]
    fn slow_two_brokers() -> Checked {
        relay(Pulsar::cluster())
    }
}
