//! Scaling out on a consumer group.
//!
//! A *copy* is one running process of the job. Kafka decides which copy should read a partition, and correctness does
//! not depend on that decision. Each partition is a client of the coordinator, whose epoch admits one writer and whose
//! last commit holds the position.
//!
//! A topic's *plan* holds the offsets at which the group starts. During a *turn*, the client of one partition, the
//! *lead*, commits the offsets of a copy's other partitions, its *followers*. `turns` has that protocol.

mod admission;
mod commands;
mod errors;
mod handover;
mod identity;
mod member;
mod names;
mod pin;
mod plan;
mod records;
mod roster;
mod slots;
mod store;
mod traces;
mod turns;
mod unit;
mod worker;

use std::{collections::BTreeSet, time::Duration};

use ratified_runtime::{
    ClientName,
    job::{JobError, Source},
    spi::Runner,
};
use serde::de::DeserializeOwned;

use self::{
    admission::{Admitted, admit},
    errors::invalid,
    names::parse_client,
    slots::Slots,
    unit::Instance,
};
pub(crate) use self::{commands::operate_source, handover::Handover, traces::GroupCheck};
use crate::{
    Brokers, KafkaError, KafkaJson, StartAt,
    source::{KafkaPosition, KafkaSource, Settings, Wrap},
};

/// A source that shares the partitions of its topics among all running copies of a job.
///
/// Needs the feature `kafka`.
///
/// The copies join the Kafka consumer group that is named like the job, and must use the same coordinator and
/// destination. Each partition has its own epoch, position and transform state, under the client name
/// `<job>.<topic>-<partition>`. Without transform state, a copy reads its partitions with one consumer per topic, and
/// commits them in one transaction. A partition can move to any copy, so every copy must be able to reach the sink's
/// staged data and the state store.
///
/// ```no_run
/// use ratified::{BoxError, job::Job};
/// # use ratified_kafka::{Brokers, KafkaGroup, KafkaSink};
///
/// async fn worker(brokers: Brokers) -> Result<(), BoxError> {
///     Job::named("mirror")
///         .source(KafkaGroup::new(brokers.clone(), ["orders"])?)
///         .map(|order| order.into_record("orders-copy"))
///         .sink(KafkaSink::builder(brokers, ["orders-copy"]))
///         .coordinator("http://localhost:7117")
///         .run()
///         .await?;
///     Ok(())
/// }
/// ```
///
/// # Transactions
///
/// A copy's partitions share each file, each lake commit, the database connections and the dead-letter budget. The
/// budget tolerates a burst in one partition. The client of the copy's first partition stores the offsets of all, and
/// names the files and metrics. A copy with over 512 partitions runs one such job for every 512.
///
/// Fetches rotate through the partitions, and take at most `max.partition.fetch.bytes` (1 MiB) from each. A busy
/// partition therefore does not starve the others.
///
/// # Rebalances
///
/// The group's member always uses `partition.assignment.strategy=cooperative-sticky`. It refreshes metadata at the
/// interval of [`discovery`](Self::discovery). A copy must commit within `max.poll.interval.ms` (5 minutes) of a
/// rebalance, or it loses its partitions and rejoins.
///
/// The partitions of a killed or frozen copy move after `session.timeout.ms`, which is 20 seconds unless `Brokers::set`
/// changes it. Until then, the copy's open Kafka transactions block consumers of the output. A frozen copy that
/// continues may fence a new owner. That owner reopens within 2 s of noticing, and reads its checkpoint again.
///
/// # One job per group
///
/// Two jobs in one group would each get only some of the partitions. Each copy therefore adds its coordinator's store
/// id and its destination to its `client.id` and to the metadata of the group's offsets. An embedded coordinator is
/// rejected.
///
/// - If a member has another store or destination, the newcomer exits with an error that names the other job. That job
///   keeps running. If both join at once, the one with commits stays.
/// - If the group has no members, and offsets from another store, the job does not start. Rename the job, or use
///   `seek --to destination` if its coordinator has lost its store.
/// - If the group has no members, and offsets from another destination, the job continues and reports the change.
/// - If another program's consumer holds partitions, the job logs a warning and sets the gauge
///   `ratified_kafka_foreign_consumers`. Once that consumer leaves, the job reads those partitions from its own
///   positions.
///
/// A rolling deploy may change the address of the destination's Kafka cluster. It may also change the address of a
/// PostgreSQL server, provided that the server has not restarted since the running copies started.
///
/// A `KafkaSource` job named `billing`, or `billing.N` for a split, has other clients than a group job named `billing`.
/// Each stops at startup if the other has committed more recently, until `seek --to committed` carries the position
/// over. A `KafkaSource` makes this check only in a job built with `Job::named`.
///
/// If the two share no coordinator, only a first start is checked, against the commit records in the destination. A
/// source reads those of its topics' first 64 partitions, and its `seek --to committed` reads all. It must have the
/// group's topics. It continues after the group's last output, so a later `seek` of the group has no effect. A
/// partition without a commit begins at its oldest record, and needs an explicit offset if the source has another
/// start.
///
/// # Commands
///
/// Commands cover all partitions together, so one `accept` resolves a loss in any number of them. All commands but
/// `status` reject a group that has members. `reset` also clears the start offsets, so [`start_at`](Self::start_at)
/// applies again.
///
/// A group cannot `pause`. A copy that parks leaves the group, so commands work once all copies have parked. They join
/// again after any command, except that `reset` leaves them paused until `resume`.
#[derive(Debug)]
pub struct KafkaGroup {
    /// Holds the settings for the partitions' sources.
    template: KafkaSource,
    predecessors: Vec<String>,
    max_open_partitions: Option<usize>,
}

impl KafkaGroup {
    /// Reads all partitions of up to 64 topics, including those added later.
    ///
    /// # Errors
    /// [`KafkaError::Topic`], and [`KafkaError::OutOfBounds`] for the number of topics.
    pub fn new(brokers: Brokers, topics: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, KafkaError> {
        let template = KafkaSource::topics(brokers, topics, "(the job's name)")?;
        Ok(Self { template, predecessors: Vec::new(), max_open_partitions: None })
    }

    /// Deserializes each value from JSON.
    pub fn json<T: DeserializeOwned>(self) -> KafkaJson<T, Self> {
        KafkaJson::new(self)
    }

    /// Sets where the job starts in a topic that it has not read before. The first copy stores the offsets of all
    /// partitions before any is read. Partitions that are added later are read from their beginning.
    ///
    /// The start offsets are stored in a client such as `billing.web-orders-start`. Records that expire after that stop
    /// the job, even in a partition that no copy has read yet. A later change of this setting affects only added
    /// topics.
    ///
    /// `Latest`, `Timestamp`, `continue_group` and `migrate_from` support 3,000 partitions per topic. Beyond that
    /// number, `Earliest` fixes the start of a partition only when the partition is first assigned.
    #[must_use]
    pub fn start_at(self, start: StartAt) -> Self {
        Self { template: self.template.start_at(start), ..self }
    }

    /// See [`KafkaSource::continue_group`]. To replace a Ratified job, use [`migrate_from`](Self::migrate_from): its
    /// group offsets can trail its output.
    ///
    /// With neither option, a new job rejects a group that already has offsets.
    #[must_use]
    pub fn continue_group(self) -> Self {
        Self { template: self.template.continue_group(), ..self }
    }

    /// Starts at the positions of stopped jobs that read a [`KafkaSource`], given the client names of all their splits.
    /// Those jobs then stop with an error until `seek --to committed` moves the position back. Has no effect once the
    /// group has started.
    ///
    /// The run fails if a split is missing, has an unfinished transaction, or has transform state.
    ///
    /// 1. Stop all splits gracefully, so that no transaction is unfinished.
    /// 2. Replace the source, and list the splits, as in `.migrate_from(["billing.0", "billing.1"])`. The coordinator
    ///    token needs `write` on those clients too.
    /// 3. Start the copies.
    ///
    /// The move resumes if it is interrupted. A split that never committed begins at [`start_at`](Self::start_at).
    /// Transform state cannot move, because it cannot be divided among partitions.
    #[must_use]
    pub fn migrate_from(mut self, clients: impl IntoIterator<Item: ToString>) -> Self {
        self.predecessors.extend(clients.into_iter().map(|client| client.to_string()));
        self
    }

    /// See [`KafkaSource::discovery`].
    ///
    /// # Errors
    /// [`KafkaError::OutOfBounds`].
    pub fn discovery(self, interval: Duration) -> Result<Self, KafkaError> {
        Ok(Self { template: self.template.discovery(interval)?, ..self })
    }

    /// With a stateful transform, each partition is a separate job with its own consumer and sink connections. This
    /// limits how many of those a copy runs at once; further partitions take turns. Default: 8, or 2 if a copy with a
    /// Kafka sink has more than 8, since each then needs a producer's threads too.
    ///
    /// The lower default keeps a copy within 64 threads. Give the sink and the dead-letter sink clones of one
    /// `Brokers`, so that they share their other clients. With PostgreSQL, each running job needs one connection, and a
    /// second for dead letters with another `Database`.
    ///
    /// Only partitions with input take turns, and a turn lasts up to 10 seconds. The running jobs share the dead-letter
    /// budget. The lag metric covers only the running jobs; `status` covers all.
    #[must_use]
    pub fn max_open_partitions(self, count: usize) -> Self {
        Self { max_open_partitions: Some(count), ..self }
    }

    fn configure<S>(&self, job: &Runner<S>) -> Result<(Settings, BTreeSet<ClientName>), JobError> {
        if job.is_embedded() {
            return Err(invalid(
                "the copies of a KafkaGroup job must share a coordinator; set its URL with coordinator(), in place of \
                 state_dir or state_in_destination. ratifyd can keep its records in PostgreSQL",
            ));
        }
        let predecessors = self.predecessors.iter().map(|name| parse_client(name)).collect::<Result<_, _>>()?;
        let mut settings = self.template.settings.clone();
        settings.group = job.name().as_str().into();
        Ok((settings, predecessors))
    }

    pub(crate) async fn run_as<S: Source<Position = KafkaPosition>>(
        mut self,
        job: Runner<S>,
        wrap: Wrap<S>,
    ) -> Result<(), JobError> {
        // A `JobSource` that wraps this one may not forward `operate`.
        if job.command().is_some() {
            return self.operate_as(job, wrap).await;
        }
        self.configure(&job)?;
        job.wait_while_paused().await;
        let mut is_first = true;
        while !job.stop_handle().is_stopped() {
            let mut is_bad_deploy = false;
            match self.run_member(job.clone(), wrap.clone(), &mut is_bad_deploy).await {
                Ok(()) => return Ok(()),
                // A new process that conflicts with the working ones exits, so that its deploy fails.
                Err(error) if is_first && is_bad_deploy => return Err(error),
                Err(error) => job.park(error).await?, // Waits for a reason to retry, or returns the error.
            }
            is_first = false;
        }
        Ok(())
    }

    /// Joins the group, and leaves it at a stop or an error.
    async fn run_member<S: Source<Position = KafkaPosition>>(
        &mut self,
        job: Runner<S>,
        wrap: Wrap<S>,
        is_bad_deploy: &mut bool,
    ) -> Result<(), JobError> {
        let slots = Slots::new(self.max_open_partitions, job.threads_per_split());
        let owner = names::owner();
        let (mut settings, predecessors) = self.configure(&job)?;
        let stop = job.stop_handle();
        let starting = async {
            // Rejects the group of another job. Sets `is_bad_deploy` if a check fails while other copies work.
            let admitted = admit(&job, &settings, is_bad_deploy).await?;
            let positions = &job.positions(owner.clone());
            let migrate_from = &predecessors;
            let planner = pin::Planner { api: job.coordinator(), positions, settings: &settings, migrate_from };
            let plans = planner.load_or_create().await?;
            Ok::<_, JobError>((admitted, plans))
        };
        let (Admitted { identity, offsets, partitions }, plans) = tokio::select! {
            started = starting => started?,
            () = stop.stopped() => return Ok(()),
        };
        settings.group_offsets = Some(offsets);
        let copy = Instance { job, settings, plans, wrap, owner, slots };
        // Any client may have committed output of this copy's partitions, so all are compared with the destination.
        let verify = async || copy.clients().verify(partitions.clone()).await;
        if !copy.job.is_stateful() && copy.retrying(&stop, verify).await?.is_none() {
            return Ok(());
        }
        copy.job.report_ready();
        worker::run(copy, identity).await
    }

    pub(crate) async fn operate_as<S: Source<Position = KafkaPosition>>(
        self,
        job: Runner<S>,
        wrap: Wrap<S>,
    ) -> Result<(), JobError> {
        let (settings, predecessors) = self.configure(&job)?;
        commands::operate_group(job, settings, predecessors, wrap).await
    }
}
