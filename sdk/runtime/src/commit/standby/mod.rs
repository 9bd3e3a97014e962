//! Tells the replicas of a job when to open it. Fencing keeps the output exact, so a wrong guess only costs a takeover.
//!
//! 1. A waiting copy reads the job's records and all heartbeats. `signs.rs` decides whether the job is free. While a
//!    heartbeat keeps changing, the copy reads only that, because a listing is the dearest request of an object store.
//! 2. It then writes its own heartbeat, and reads again. If another has appeared, it withdraws and waits. Of two
//!    candidates, at least one sees the other.
//! 3. It beats from before its `open` until it gives the job up, also during outages, in which it has no claim.
//!
//! Heartbeats are the records `alive_<token>` in the claim store of the client `NAME.standby`. Under the job's own
//! client, a write would conflict with the open transaction of a `DirectSink`, and would hide the restore of a lake
//! table. `flags.rs` has the other records of that client.

mod flags;
mod heartbeat;
mod signs;

use std::{collections::BTreeMap, sync::Arc};

use ratified_protocol::ClientName;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

pub use self::flags::Interruption;
use self::heartbeat::{Record, within};
pub(crate) use self::{
    flags::{FlagStore, Flags, LastStop, Nonce, Pause},
    heartbeat::{Beat, Heartbeat, Role, Timing},
    signs::{Reading, Signs},
};
use crate::{
    commit::{
        claims::{RecordStore, store_error},
        destination::sink_call,
        error::{Result, RuntimeError},
        takeover::DynSinkBuilder,
    },
    connector::{ClaimStore, Services},
    error::{Cause, SinkError},
};

const PREFIX: &str = "alive_";

#[derive(Clone)]
pub(crate) struct Replicas {
    builder: DynSinkBuilder,
    services: Services,
    records: RecordStore,
    /// The client whose claim store has the heartbeats.
    client: ClientName,
    store: Arc<dyn ClaimStore>,
    timing: Timing,
    signs: Signs,
}

impl Replicas {
    pub(crate) async fn connect(builder: DynSinkBuilder, job: &ClientName, timing: Timing) -> Result<Self> {
        let unfit = |why: &str| RuntimeError::Setup(Cause::new(format!("{job} cannot have a standby: {why}")));
        let client: ClientName =
            format!("{job}.standby").parse().map_err(|_| unfit("its name is too long to append .standby"))?;
        let destination = builder.connect().await?;
        let records = RecordStore::new(&destination, job); // It is incomplete if any sink has no claim store.
        let heartbeats = RecordStore::new(&destination, &client).stores.into_iter().next();
        let Some(heartbeats) = heartbeats.filter(|_| !records.is_incomplete()) else {
            return Err(unfit("its sink stores no claims. Implement SinkCommitter::claims, or run one copy"));
        };
        let services = builder.sink.capabilities().services;
        let signs = Signs::new(timing.timeout);
        Ok(Self { builder, services, records, client, store: heartbeats.store, timing, signs })
    }

    /// Reads until it succeeds, or the deadline of a start has passed.
    pub(crate) async fn read_first(&mut self) -> Result<()> {
        self.catch_up().await;
        let settings = &self.builder.settings;
        let reading = sink_call("sink.claims", settings.delays, settings.open_limit(), || self.reading(None)).await?;
        self.signs.observe(Instant::now(), reading);
        Ok(())
    }

    pub(crate) async fn read(&mut self) -> Result<()> {
        if let Some(key) = self.signs.key_to_follow(Instant::now()) {
            let read = within(self.timing.period(), self.store.get(&key)).await;
            if let Some(value) = self.checked(read)? {
                self.signs.observe_only(Instant::now(), key, value);
                return Ok(());
            }
        }
        self.read_all().await
    }

    pub(crate) async fn read_all(&mut self) -> Result<()> {
        self.read_except(None).await
    }

    /// A slow read counts as failed, because the owner's heartbeat may be delayed too.
    async fn read_except(&mut self, own: Option<&str>) -> Result<()> {
        let read = within(self.timing.period(), self.reading(own)).await;
        let reading = self.checked(read)?;
        self.signs.observe(Instant::now(), reading);
        Ok(())
    }

    fn checked<T>(&mut self, read: Result<T, SinkError>) -> Result<T> {
        read.inspect_err(|_| self.signs.read_failed()).map_err(store_error)
    }

    pub(crate) fn flags(&self) -> FlagStore {
        FlagStore {
            client: self.client.clone(),
            store: self.store.clone(),
            coordinator: self.builder.authority.coordinator().cloned(),
            timeout: Timing::DEFAULT.period(),
        }
    }

    /// Runs the sinks' slow reads of their records ahead, without a deadline.
    pub(crate) async fn catch_up(&self) {
        self.services.catch_up(&self.records.client).await;
        self.services.catch_up(&self.client).await;
    }

    async fn reading(&self, own: Option<&str>) -> Result<Reading, SinkError> {
        let mut heartbeats = BTreeMap::new();
        for key in self.store.list().await? {
            if key.starts_with(PREFIX)
                && Some(key.as_str()) != own
                && let Some(value) = self.store.get(&key).await?
            {
                heartbeats.insert(key, value);
            }
        }
        Ok(Reading { records: self.records.try_list().await?, heartbeats })
    }

    pub(crate) fn is_free(&self) -> bool {
        self.signs.is_free(Instant::now())
    }

    /// The processes whose heartbeats have not timed out.
    pub(crate) fn active(&self) -> Vec<String> {
        self.live().filter(|beat| beat.role != Role::Paused).map(|beat| beat.owner).collect()
    }

    fn live(&self) -> impl Iterator<Item = Beat> {
        self.signs.live(Instant::now()).filter_map(Beat::decode)
    }

    /// Like [`active`](Self::active), but also compares the clocks, so that a single reading shows a dead process.
    pub(crate) fn alive(&self, role: Role) -> Vec<Beat> {
        // A heartbeat without a time has the age `None`, which passes.
        self.live().filter(|beat| beat.role == role && beat.age() < Some(self.timing.timeout)).collect()
    }

    /// All heartbeats, also those of dead processes.
    pub(crate) fn beats(&self) -> Vec<Beat> {
        self.signs.beats().collect()
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.signs.is_claimed()
    }

    pub(crate) async fn announce_command(&self, name: &str) -> Result<Heartbeat> {
        self.announce_as(new_key(), Role::Command, Some(name.to_owned())).await
    }

    async fn announce_as(&self, key: String, role: Role, command: Option<String>) -> Result<Heartbeat> {
        let settings = &self.builder.settings;
        let mut record = Record::new(self.store.clone(), key, settings.owner.to_string(), role, command);
        // A first write may have to create tables or topics.
        let written = record.beat(settings.open_deadline).await;
        let heartbeat = record.keep_beating(self.timing);
        if let Err(error) = written {
            heartbeat.release().await;
            return Err(store_error(error));
        }
        Ok(heartbeat)
    }

    /// Puts a heartbeat in `own` if this process is the only candidate for a free job. A cancelled call may leave one.
    pub(crate) async fn try_take(&mut self, own: &mut Option<Heartbeat>) -> Result<()> {
        let read = self.become_candidate(own).await;
        if read.is_ok() && self.is_free() {
            self.begin_term().await;
        } else if let Some(heartbeat) = own.take() {
            heartbeat.release().await;
        }
        read
    }

    /// Puts an owner's heartbeat in `own`, and then reads the others. The heartbeat stays even if that reading fails.
    pub(crate) async fn become_candidate(&mut self, own: &mut Option<Heartbeat>) -> Result<()> {
        let key = new_key();
        *own = Some(self.announce_as(key.clone(), Role::Owner, None).await?);
        self.read_except(Some(&key)).await
    }

    /// Starts this process's turn: removes the heartbeats of the last reading. A live process writes its own again.
    pub(crate) async fn begin_term(&mut self) {
        for dead in self.signs.keys() {
            if !matches!(timeout(self.timing.period(), self.store.delete(dead)).await, Ok(Ok(()))) {
                tracing::debug!(key = dead, "cannot remove an old heartbeat; the next takeover does");
            }
        }
        // Forgets the readings, which say nothing about the time after this turn.
        self.signs.read_failed();
    }
}

fn new_key() -> String {
    format!("{PREFIX}{:016x}", Uuid::new_v4().as_u64_pair().1)
}
