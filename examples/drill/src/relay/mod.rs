//! The crash test of a relay, which reads purchases from a topic and writes sales to another topic and to PostgreSQL.
//!
//! `drill-relay`, `drill-kafka` and `drill-pulsar` differ only in their job and their [`Broker`].

mod expected;
mod findings;
mod job;
mod purchases;

use ratified_servers::Postgres;

pub use self::{
    expected::{Expected, Pair},
    findings::RelayFindings,
    job::RelayArgs,
    purchases::purchases,
};
use crate::{Drill, DrillError, JobOptions, Pass, Plan, Report, Targets};

/// The number of PostgreSQL in [`Targets::servers`]. The broker follows it.
const POSTGRES: usize = 0;

/// The server that has the topics. The topic of purchases is already filled.
pub trait Broker {
    /// What is killed, and when. PostgreSQL is the first server.
    fn targets(&self) -> Targets;

    /// Creates the pass's topic of sales, to which the other methods then refer.
    fn create_topic(&mut self, pass: &Pass) -> Result<(), DrillError>;

    /// The job's options, in addition to [`RelayArgs`].
    fn job_options(&self) -> JobOptions;

    /// Kills the broker and restarts it.
    fn crash(&mut self) -> Result<(), DrillError>;

    /// The key and the value of each committed message in the topic of sales.
    fn read(&self) -> Result<Vec<Pair>, DrillError>;

    /// The broker's name and version, if the crash test has started one.
    fn version(&self) -> Option<String>;

    /// A table of further faults, for the report.
    fn fault_table(&self) -> Option<String> {
        None
    }
}

/// Starts PostgreSQL, injects the kills, and checks both outputs.
///
/// # Errors
/// See [`DrillError`].
pub fn run(
    plan: Plan,
    broker: &mut dyn Broker,
    expected: Expected,
    checkpoint_records: u64,
) -> Result<Report<RelayFindings>, DrillError> {
    let findings = RelayFindings::new(expected.purchases());
    let mut relay = Relay { broker, postgres: Postgres::start(), expected, checkpoint_records, findings };
    let survived = plan.run(&mut relay)?;
    let servers = [relay.postgres.version()].into_iter().chain(relay.broker.version()).collect();
    relay.findings.fault_table = relay.broker.fault_table();
    Ok(Report { plan, survived, servers, findings: relay.findings })
}

struct Relay<'a> {
    broker: &'a mut dyn Broker,
    postgres: Postgres,
    expected: Expected,
    checkpoint_records: u64,
    findings: RelayFindings,
}

impl Drill for Relay<'_> {
    fn targets(&self) -> Targets {
        self.broker.targets()
    }

    /// No key prevents a duplicate sale, so only the transactions do.
    fn begin_pass(&mut self, pass: &Pass) -> Result<(), DrillError> {
        let schema = pass.schema();
        self.postgres.sql(&format!(
            "CREATE SCHEMA {schema}; \
             CREATE TABLE {schema}.sale (seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, basket bigint, \
             product bigint, cents bigint CHECK (cents >= 0)); \
             CREATE TABLE {schema}.refused (position text, content text, reason text)"
        ));
        self.broker.create_topic(pass)
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, DrillError> {
        let mut options = self.broker.job_options();
        options.extend([
            ("postgres", self.postgres.url()),
            ("schema", pass.schema()),
            ("checkpoint-records", self.checkpoint_records.to_string()),
        ]);
        Ok(options)
    }

    fn crash_server(&mut self, server: usize) -> Result<(), DrillError> {
        if server != POSTGRES {
            return self.broker.crash();
        }
        self.postgres.crash();
        Ok(())
    }

    fn check_pass(&mut self, pass: &Pass, _summary: &str) -> Result<(), DrillError> {
        let schema = pass.schema();
        let sales =
            self.postgres.sql(&format!("SELECT basket, product || ' ' || cents FROM {schema}.sale ORDER BY seq"));
        let columns = sales.lines().filter_map(|row| row.split_once('|'));
        let rows = columns.map(|(basket, sale)| (basket.to_owned(), sale.to_owned())).collect();
        let letters = self.postgres.sql(&format!("SELECT content FROM {schema}.refused"));
        self.expected.compare_topic(self.broker.read()?, &mut self.findings.topic);
        self.expected.compare_tables(rows, letters.lines().map(str::to_owned).collect(), &mut self.findings.tables);
        Ok(())
    }
}
