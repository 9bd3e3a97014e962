//! The test driver. It runs the coordinator's state machine, which does no I/O, with a manual clock and a disk in
//! memory.
//!
//! [`Driver::call`] takes a request through three stages. A test can also run them one by one, and crash in between:
//!
//! - [`Driver::submit`] runs the request as one *step* in memory, and checks every invariant. A step that changes
//!   stored data gets the next *revision* number. Its response is held until that revision is durable.
//! - [`Driver::seal`] ends the *batch* of steps, and checks that its writes bring the disk in line with memory.
//! - [`Driver::sync`] makes the sealed batches durable, and releases the responses that waited for them.
//!
//! `requests.rs` builds requests: `begin("c", 1, &epoch(2))` begins transaction 1 of client `c` at epoch 2. Most tests
//! compare a [`WireResponse::summary`], such as `200 COMMITTED CLIENT replayed preserved`. That example reads: status
//! 200, state COMMITTED, decided by the client, a repeated request, and served from the retained outcome.

pub(crate) mod requests;
pub(crate) mod wire_response;

use std::collections::{BTreeMap, VecDeque};

use ratified_core::{
    Effect, Input, Key, Limits, Lineage, MachineResponse, Now, Record, Recovery, RecoveryError, Request, Restoration,
    Revision, StateMachine, StorePart, Sweep, Ticket, Uptime, Write, check_invariants,
};
use ratified_protocol::{StoreId, WallTime};
pub(crate) use requests::*;
use uuid::Uuid;
pub(crate) use wire_response::{WireResponse, only_reply, replies};

/// The contents of a store.
pub(crate) type Disk = BTreeMap<Key, Record>;

/// A sealed batch that is not yet synced. A crash keeps all of its writes or none.
#[derive(Debug, Clone)]
struct Batch {
    writes: Vec<Write>,
    /// The revision of the batch's last step.
    revision: Revision,
    uptime_ms: u64,
}

/// A state machine, with a disk that loses unsynced batches in a crash.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    pub(crate) machine: StateMachine,
    pub(crate) limits: Limits,
    /// How many times a state machine has started on this store, including the first start.
    pub(crate) load_count: u64,
    /// The earlier stores that this one was restored from.
    pub(crate) lineage: Lineage,
    pub(crate) now_ms: u64,
    /// The records that survive any crash.
    pub(crate) synced: Disk,
    synced_revision: Revision,
    synced_uptime_ms: u64,
    /// Oldest first.
    unsynced: VecDeque<Batch>,
    sealed_revision: Revision,
    /// The responses that wait until their revision is synced. Each has the ticket (correlation id) of its request.
    held: Vec<(Ticket, Revision, MachineResponse)>,
    /// The responses that the coordinator would have sent and that the test has not yet taken, oldest first.
    released: Vec<(Ticket, MachineResponse)>,
    next_ticket: u64,
}

impl Driver {
    /// Starts with an empty store, at time 0.
    pub(crate) fn new(limits: Limits) -> Self {
        let (machine, effects) = Recovery::new(limits, 1).finish(now(0)).unwrap();
        assert_eq!(effects, [], "an empty store needs no writes");
        Self {
            machine,
            limits,
            load_count: 1,
            lineage: Lineage::default(),
            now_ms: 0,
            synced: Disk::new(),
            synced_revision: Revision::default(),
            synced_uptime_ms: 0,
            unsynced: VecDeque::new(),
            sealed_revision: Revision::default(),
            held: Vec::new(),
            released: Vec::new(),
            next_ticket: 1,
        }
    }

    /// Starts with the default limits and one client, `c`, which `open("c", 1)` has opened at epoch 1.
    pub(crate) fn opened() -> Self {
        Self::opened_with(Limits::default())
    }

    pub(crate) fn opened_with(limits: Limits) -> Self {
        let mut driver = Self::new(limits);
        assert_eq!(driver.call(open("c", 1)).status, 200);
        driver
    }

    /// Starts from a store that holds the given records.
    pub(crate) fn from_store(limits: Limits, part: StorePart) -> Self {
        let mut driver = Self::new(limits);
        driver.synced_uptime_ms = part.uptime.as_millis();
        driver.synced = disk_of(part.records);
        driver.crash(0);
        driver
    }

    /// Syncs all changes, and returns the contents of the store.
    pub(crate) fn export_store(&mut self) -> StorePart {
        self.seal();
        self.sync();
        StorePart { uptime: Uptime::from_millis(self.synced_uptime_ms), records: self.machine.records() }
    }

    pub(crate) fn now(&self) -> Now {
        now(self.now_ms)
    }

    /// Runs one step and returns its effects. They include no writes, because only [`Self::seal`] produces those.
    pub(crate) fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.machine.step(self.now(), input, &mut effects);
        self.check_invariants();
        for (ticket, after, response) in replies(&effects) {
            assert!(after <= self.machine.revision(), "a response depends on a future revision");
            self.held.push((ticket, after, response.clone()));
        }
        self.release_synced_responses();
        effects
    }

    pub(crate) fn check_invariants(&self) {
        if let Err(violation) = check_invariants(&self.machine) {
            panic!("{violation}");
        }
    }

    /// Runs a request's own step, without sealing or syncing. Pass the ticket to [`Self::take_response`].
    pub(crate) fn submit(&mut self, request: Request) -> Ticket {
        let ticket = self.next_ticket();
        self.step(Input::Request { ticket, request });
        ticket
    }

    /// Allocates the ticket that matches a response to its request.
    pub(crate) fn next_ticket(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        ticket
    }

    /// Ends the batch and returns its writes. Asserts that the disk will match memory once they are synced.
    pub(crate) fn seal(&mut self) -> Vec<Write> {
        let mut effects = Vec::new();
        self.machine.seal(&mut effects);
        self.check_invariants();
        let writes = writes_of(effects);
        self.sealed_revision = self.machine.revision();
        let uptime_ms = self.machine.uptime().as_millis();
        self.unsynced.push_back(Batch { writes: writes.clone(), revision: self.sealed_revision, uptime_ms });
        let written = self.disk_after_sync();
        assert_eq!(
            with_newest_ids(&written),
            with_newest_ids(&disk_of(self.machine.records())),
            "the sealed batches differ from memory"
        );
        writes
    }

    /// Syncs the oldest unsynced batch. Returns false if there is none.
    pub(crate) fn sync_one(&mut self) -> bool {
        let Some(batch) = self.unsynced.pop_front() else { return false };
        apply(&mut self.synced, &batch.writes);
        self.synced_revision = batch.revision;
        self.synced_uptime_ms = batch.uptime_ms;
        self.release_synced_responses();
        true
    }

    pub(crate) fn sync(&mut self) {
        while self.sync_one() {}
    }

    pub(crate) fn unsynced_batches(&self) -> usize {
        self.unsynced.len()
    }

    /// Returns what the disk will hold once every sealed batch is synced.
    pub(crate) fn disk_after_sync(&self) -> Disk {
        let mut disk = self.synced.clone();
        for batch in &self.unsynced {
            apply(&mut disk, &batch.writes);
        }
        disk
    }

    /// Releases each held response whose revision is synced.
    fn release_synced_responses(&mut self) {
        for (ticket, after, response) in std::mem::take(&mut self.held) {
            if after > self.synced_revision {
                self.held.push((ticket, after, response));
                continue;
            }
            assert!(self.released.iter().all(|(other, _)| *other != ticket), "a request got two responses");
            self.released.push((ticket, response));
        }
    }

    /// Removes and returns a request's response, or returns `None` if it has not been released.
    pub(crate) fn take_response(&mut self, ticket: Ticket) -> Option<WireResponse> {
        let index = self.released.iter().position(|(other, _)| *other == ticket)?;
        let (_, response) = self.released.remove(index);
        Some(WireResponse::from_response(&response))
    }

    /// Removes and returns all released responses.
    pub(crate) fn take_released(&mut self) -> Vec<(Ticket, MachineResponse)> {
        std::mem::take(&mut self.released)
    }

    /// Runs a request to completion, syncs its batch, and returns its response.
    pub(crate) fn call(&mut self, request: Request) -> WireResponse {
        let ticket = self.submit(request);
        self.finish_paged_requests();
        self.seal();
        self.sync();
        self.take_response(ticket).unwrap()
    }

    /// Runs the remaining steps of the *paged requests*, which have too much work for one step, such as an `open` with
    /// much to abort. Each `Sweep::Calls` runs one more page, and emits `SweepAgain` while pages remain.
    pub(crate) fn finish_paged_requests(&mut self) {
        while self.step(Input::Sweep(Sweep::Calls)).contains(&Effect::SweepAgain(Sweep::Calls)) {}
    }

    /// Runs a request like [`Self::call`], and asserts that it changes no stored data.
    pub(crate) fn call_read_only(&mut self, request: Request) -> WireResponse {
        let before = (self.machine.revision(), self.machine.records());
        let ticket = self.submit(request);
        self.finish_paged_requests();
        let response = self.take_response(ticket).unwrap();
        assert_eq!(self.seal(), [], "a read-only request wrote to the store");
        assert_eq!(before, (self.machine.revision(), self.machine.records()));
        self.sync();
        response
    }

    /// Runs a request's own step and syncs it. Returns the step's effects, followed by the batch's writes.
    pub(crate) fn effects(&mut self, request: Request) -> Vec<Effect> {
        let ticket = self.next_ticket();
        let mut effects = self.step(Input::Request { ticket, request });
        effects.extend(self.seal().into_iter().map(Effect::Persist));
        self.sync();
        effects
    }

    /// Runs a sweep (a background cleanup) to completion and syncs its batch. Returns the number of steps that it took.
    pub(crate) fn sweep(&mut self, sweep: Sweep) -> usize {
        for steps in 1.. {
            let effects = self.step(Input::Sweep(sweep));
            if !effects.contains(&Effect::SweepAgain(sweep)) {
                self.seal();
                self.sync();
                return steps;
            }
        }
        unreachable!("the sweep never finished")
    }

    /// Crashes and restarts. The oldest `surviving_batches` of the unsynced batches reach the disk, and the rest are
    /// lost.
    ///
    /// Held responses are lost too. The clock resumes at the uptime of the last batch on disk. The writes of recovery
    /// are synced before any request is served.
    pub(crate) fn crash(&mut self, surviving_batches: usize) {
        self.try_crash(surviving_batches).unwrap();
    }

    /// Crashes like [`Self::crash`], but returns the error if recovery rejects the records on disk.
    pub(crate) fn try_crash(&mut self, surviving_batches: usize) -> Result<(), RecoveryError> {
        // Work out what the disk holds after the crash.
        self.unsynced.truncate(surviving_batches);
        let survived = self.disk_after_sync();
        let uptime_ms = self.unsynced.back().map_or(self.synced_uptime_ms, |batch| batch.uptime_ms);
        self.unsynced.clear();
        self.held.clear();
        // Start a new state machine from that disk, and sync the writes of its recovery.
        self.load_count += 1;
        self.now_ms = uptime_ms;
        let recovery = Recovery::new(self.limits, self.load_count).restored_from(self.lineage.clone());
        let (machine, writes) = recover_with(recovery, uptime_ms, survived.values().cloned())?;
        self.machine = machine;
        self.synced = survived;
        apply(&mut self.synced, &writes);
        self.synced_revision = self.machine.revision();
        self.sealed_revision = self.synced_revision;
        self.synced_uptime_ms = uptime_ms;
        self.check_invariants();
        assert_eq!(
            with_newest_ids(&self.synced),
            with_newest_ids(&disk_of(self.machine.records())),
            "the disk differs from memory after recovery"
        );
        Ok(())
    }

    /// Syncs all changes, and restarts.
    pub(crate) fn restart(&mut self) {
        self.seal();
        self.sync();
        self.crash(0);
    }

    /// Takes a backup of the current state, loses the store, and restarts from the restored backup.
    pub(crate) fn restore(&mut self) {
        self.seal();
        self.sync();
        // A store id is a UUID and a number of starts. The first lost store gets UUID 1, the second UUID 2, and so on.
        let lost_store = StoreId::new(Uuid::from_u128(self.lineage.stores().len() as u128 + 1), self.load_count);
        let lineage = self.lineage.clone();
        let wall = self.now().wall;
        let restoration =
            Restoration::new(lost_store, lineage, wall, incarnation(RESTORE_INCARNATION), text("restore")).unwrap();
        self.synced = disk_of(self.machine.records().into_iter().filter_map(|record| restoration.restore(record)));
        self.lineage = restoration.lineage().clone();
        // A restored store skips every number of starts that the lost store can have reached.
        self.load_count = Restoration::next_load_count(self.load_count);
        self.crash(0);
    }

    pub(crate) fn advance_time(&mut self, ms: u64) {
        self.now_ms += ms;
    }
}

/// The process number (incarnation) that a restore records as every client's owner, which fences the real owners. No
/// test opens a client with this number.
const RESTORE_INCARNATION: u128 = 0xbac;

/// Builds a state machine from records. Also returns the writes that must be synced before it serves requests.
pub(crate) fn recover(
    limits: Limits,
    load_count: u64,
    uptime_ms: u64,
    records: impl IntoIterator<Item = Record>,
) -> Result<(StateMachine, Vec<Write>), RecoveryError> {
    recover_with(Recovery::new(limits, load_count), uptime_ms, records)
}

fn recover_with(
    mut recovery: Recovery,
    uptime_ms: u64,
    records: impl IntoIterator<Item = Record>,
) -> Result<(StateMachine, Vec<Write>), RecoveryError> {
    for record in records {
        recovery.add(record)?;
    }
    let (machine, effects) = recovery.finish(now(uptime_ms))?;
    assert_eq!(replies(&effects), [], "recovery produced a response");
    let writes = effects.into_iter().filter_map(|effect| match effect {
        Effect::Persist(write) => Some(write),
        _ => None,
    });
    Ok((machine, writes.collect()))
}

/// Returns the time `ms`. In these tests, the wall clock is the Unix epoch plus the uptime.
pub(crate) fn now(ms: u64) -> Now {
    Now { uptime: Uptime::from_millis(ms), wall: WallTime::from_unix_millis(ms) }
}

pub(crate) fn disk_of(records: impl IntoIterator<Item = Record>) -> Disk {
    records.into_iter().map(|record| (record.key(), record)).collect()
}

fn writes_of(effects: Vec<Effect>) -> Vec<Write> {
    let write = |effect| match effect {
        Effect::Persist(write) => write,
        other => panic!("expected only writes from seal, but got {other:?}"),
    };
    effects.into_iter().map(write).collect()
}

/// Applies writes to the disk. Asserts that no payload changes, and that every deleted key exists.
fn apply(disk: &mut Disk, writes: &[Write]) {
    for write in writes {
        match write {
            Write::Put(record) => {
                let previous = disk.insert(record.key(), record.clone());
                let changes_payload =
                    matches!(record, Record::Payload(..)) && previous.is_some_and(|previous| previous != *record);
                assert!(!changes_payload, "a stored payload was changed: {record:?}");
            }
            Write::Delete(key) => {
                assert!(disk.remove(key).is_some(), "deleted a key that is not stored: {key:?}");
            }
        }
    }
}

/// Returns the records with each client's `newest_txn_id` raised to the value that recovery would compute.
///
/// The stored value may lag behind memory. `begin` does not write the client's record, because the key of the
/// transaction's own record already contains the id.
pub(crate) fn with_newest_ids(disk: &Disk) -> Disk {
    let mut adjusted = disk.clone();
    for key in disk.keys() {
        let (Key::Transaction(client, id) | Key::Outcome(client, id)) = key else { continue };
        if let Some(Record::Client(_, record)) = adjusted.get_mut(&Key::Client(client.clone())) {
            record.newest_txn_id = record.newest_txn_id.max(Some(*id));
        }
    }
    adjusted
}
