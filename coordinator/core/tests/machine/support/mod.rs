//! The test driver: a state machine, its clock, and the disk behind it. After every step every invariant is checked, and
//! after every seal the state machine's records are compared with what was written.

pub(crate) mod requests;
pub(crate) mod wire_response;

use std::collections::{BTreeMap, VecDeque};

use ratified_core::{
    Answer, Effect, Input, Key, Limits, Lineage, Now, Record, Recovery, RecoveryError, Request, Restoration, Revision,
    StateMachine, StorePart, Sweep, Ticket, Uptime, Write, check_invariants,
};
use ratified_protocol::{StoreId, WallTime};
pub(crate) use requests::*;
use uuid::Uuid;
pub(crate) use wire_response::{WireResponse, only_reply, replies};

/// What a store holds.
pub(crate) type Disk = BTreeMap<Key, Record>;

/// One atomic batch on its way to the disk.
#[derive(Debug, Clone)]
struct Batch {
    writes: Vec<Write>,
    upto: Revision,
    uptime_ms: u64,
}

/// A state machine with a disk that can lose what was not synced.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    pub(crate) machine: StateMachine,
    pub(crate) limits: Limits,
    pub(crate) loads: u64,
    pub(crate) lineage: Lineage,
    pub(crate) now_ms: u64,
    /// What survives any crash.
    pub(crate) synced: Disk,
    synced_upto: Revision,
    synced_uptime_ms: u64,
    unsynced: VecDeque<Batch>,
    sealed_upto: Revision,
    held: Vec<(Ticket, Revision, Answer)>,
    /// In the order they left.
    released: Vec<(Ticket, Answer)>,
    next_ticket: u64,
}

impl Driver {
    pub(crate) fn new(limits: Limits) -> Self {
        let (machine, effects) = Recovery::new(limits, 1).finish(now(0)).unwrap();
        assert_eq!(effects, [], "an empty store needs no writes");
        Self {
            machine,
            limits,
            loads: 1,
            lineage: Lineage::default(),
            now_ms: 0,
            synced: Disk::new(),
            synced_upto: Revision::default(),
            synced_uptime_ms: 0,
            unsynced: VecDeque::new(),
            sealed_upto: Revision::default(),
            held: Vec::new(),
            released: Vec::new(),
            next_ticket: 1,
        }
    }

    /// With the default limits and client `c`, opened by incarnation 1 for epoch 1.
    pub(crate) fn opened() -> Self {
        Self::opened_with(Limits::default())
    }

    pub(crate) fn opened_with(limits: Limits) -> Self {
        let mut driver = Self::new(limits);
        assert_eq!(driver.call(open("c", 1)).status, 200);
        driver
    }

    /// On a store that holds this.
    pub(crate) fn from_store(limits: Limits, part: StorePart) -> Self {
        let mut driver = Self::new(limits);
        driver.synced_uptime_ms = part.uptime.as_millis();
        driver.synced = disk_of(part.records);
        driver.crash(0);
        driver
    }

    /// What its store holds.
    pub(crate) fn export_store(&mut self) -> StorePart {
        self.seal();
        self.sync();
        StorePart { uptime: Uptime::from_millis(self.synced_uptime_ms), records: self.machine.records() }
    }

    pub(crate) fn now(&self) -> Now {
        now(self.now_ms)
    }

    /// One step; its effects, before the seal.
    pub(crate) fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.machine.step(self.now(), input, &mut effects);
        self.check_invariants();
        for (ticket, after, answer) in replies(&effects) {
            assert!(after <= self.machine.revision(), "an answer depends on nothing that is still to come");
            self.held.push((ticket, after, answer.clone()));
        }
        self.release();
        effects
    }

    pub(crate) fn check_invariants(&self) {
        if let Err(broken) = check_invariants(&self.machine) {
            panic!("{broken}");
        }
    }

    /// Hands a request in; the answer is there once it is due and what it depends on is synced.
    pub(crate) fn submit(&mut self, request: Request) -> Ticket {
        let ticket = self.next_ticket();
        self.step(Input::Request { ticket, request });
        ticket
    }

    /// The ticket of the next request.
    pub(crate) fn next_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket - 1)
    }

    /// Ends the batch: what is to be written, and the check that it is exactly what changed.
    pub(crate) fn seal(&mut self) -> Vec<Write> {
        let mut effects = Vec::new();
        self.machine.seal(&mut effects);
        self.check_invariants();
        let writes = writes_of(effects);
        self.sealed_upto = self.machine.revision();
        let uptime_ms = self.machine.uptime().as_millis();
        self.unsynced.push_back(Batch { writes: writes.clone(), upto: self.sealed_upto, uptime_ms });
        let written = self.disk_after_sync();
        assert_eq!(
            with_newest_ids(&written),
            with_newest_ids(&disk_of(self.machine.records())),
            "memory and batches agree"
        );
        writes
    }

    /// Syncs the oldest batch; false when everything is synced.
    pub(crate) fn sync_one(&mut self) -> bool {
        let Some(batch) = self.unsynced.pop_front() else { return false };
        apply(&mut self.synced, &batch.writes);
        self.synced_upto = batch.upto;
        self.synced_uptime_ms = batch.uptime_ms;
        self.release();
        true
    }

    pub(crate) fn sync(&mut self) {
        while self.sync_one() {}
    }

    pub(crate) fn unsynced_batches(&self) -> usize {
        self.unsynced.len()
    }

    /// What the disk holds if every batch arrives.
    pub(crate) fn disk_after_sync(&self) -> Disk {
        let mut disk = self.synced.clone();
        self.unsynced.iter().for_each(|batch| apply(&mut disk, &batch.writes));
        disk
    }

    fn release(&mut self) {
        let upto = self.synced_upto;
        let (free, held) = std::mem::take(&mut self.held).into_iter().partition(|(_, after, _)| *after <= upto);
        self.held = held;
        let free: Vec<(Ticket, Revision, Answer)> = free;
        for (ticket, _, answer) in free {
            assert!(self.released.iter().all(|(other, _)| *other != ticket), "a request is answered once");
            self.released.push((ticket, answer));
        }
    }

    /// The answer that has left, if it has.
    pub(crate) fn take_response(&mut self, ticket: Ticket) -> Option<WireResponse> {
        let at = self.released.iter().position(|(other, _)| *other == ticket)?;
        Some(WireResponse::from_answer(&self.released.remove(at).1))
    }

    /// Answers that have left and were not asked for yet.
    pub(crate) fn take_released(&mut self) -> Vec<(Ticket, Answer)> {
        std::mem::take(&mut self.released)
    }

    /// A request, its batch, and its sync.
    pub(crate) fn call(&mut self, request: Request) -> WireResponse {
        let ticket = self.submit(request);
        self.finish_paged_requests();
        self.seal();
        self.sync();
        self.take_response(ticket).unwrap()
    }

    /// The steps that calls on their way still take.
    pub(crate) fn finish_paged_requests(&mut self) {
        while self.step(Input::Sweep(Sweep::Calls)).contains(&Effect::SweepAgain(Sweep::Calls)) {}
    }

    /// A call that must change nothing durable.
    pub(crate) fn call_read_only(&mut self, request: Request) -> WireResponse {
        let before = (self.machine.revision(), self.machine.records());
        let ticket = self.submit(request);
        self.finish_paged_requests();
        let answer = self.take_response(ticket).unwrap();
        assert_eq!(self.seal(), [], "nothing to write");
        assert_eq!(before, (self.machine.revision(), self.machine.records()));
        self.sync();
        answer
    }

    /// All effects of a request, those of the seal included.
    pub(crate) fn effects(&mut self, request: Request) -> Vec<Effect> {
        let ticket = self.next_ticket();
        let mut effects = self.step(Input::Request { ticket, request });
        effects.extend(self.seal().into_iter().map(Effect::Persist));
        self.sync();
        effects
    }

    /// A whole sweep: all its steps, their batch, and its sync. Returns how many steps it took.
    pub(crate) fn sweep(&mut self, sweep: Sweep) -> usize {
        for steps in 1.. {
            let effects = self.step(Input::Sweep(sweep));
            if !effects.contains(&Effect::SweepAgain(sweep)) {
                self.seal();
                self.sync();
                return steps;
            }
        }
        unreachable!("a sweep ends")
    }

    /// The process dies; of what was written but not synced the oldest `kept` batches survive. Nothing that was held
    /// leaves. The state machine is rebuilt, and what it wants written is synced before anything is served.
    pub(crate) fn crash(&mut self, kept: usize) {
        self.try_crash(kept).unwrap();
    }

    pub(crate) fn try_crash(&mut self, kept: usize) -> Result<(), RecoveryError> {
        self.unsynced.truncate(kept);
        let survived = self.disk_after_sync();
        let uptime_ms = self.unsynced.back().map_or(self.synced_uptime_ms, |batch| batch.uptime_ms);
        self.unsynced.clear();
        self.held.clear();
        self.loads += 1;
        self.now_ms = uptime_ms;
        let recovery = Recovery::new(self.limits, self.loads).restored_from(self.lineage.clone());
        let (machine, writes) = recover_by(recovery, uptime_ms, survived.values().cloned())?;
        self.machine = machine;
        self.synced = survived;
        apply(&mut self.synced, &writes);
        self.synced_upto = self.machine.revision();
        self.sealed_upto = self.synced_upto;
        self.synced_uptime_ms = uptime_ms;
        self.check_invariants();
        assert_eq!(
            with_newest_ids(&self.synced),
            with_newest_ids(&disk_of(self.machine.records())),
            "memory and disk agree"
        );
        Ok(())
    }

    /// A clean stop and a start.
    pub(crate) fn restart(&mut self) {
        self.seal();
        self.sync();
        self.crash(0);
    }

    /// A backup of what is there now is put back after the store was lost.
    pub(crate) fn restore(&mut self) {
        self.seal();
        self.sync();
        let from = StoreId::new(Uuid::from_u128(self.lineage.stores().len() as u128 + 1), self.loads);
        let (lineage, wall) = (self.lineage.clone(), self.now().wall);
        let restoration = Restoration::new(from, lineage, wall, incarnation(RESTORING), text("restore")).unwrap();
        self.synced = disk_of(self.machine.records().into_iter().filter_map(|record| restoration.restore(record)));
        self.lineage = restoration.lineage().clone();
        self.loads = Restoration::loads(self.loads);
        self.crash(0);
    }

    /// Lets time pass.
    pub(crate) fn advance_time(&mut self, ms: u64) {
        self.now_ms += ms;
    }
}

/// The incarnation that a restore draws.
const RESTORING: u128 = 0xbac;

/// A state machine from records, and what it wants written before it serves.
pub(crate) fn recover(
    limits: Limits,
    loads: u64,
    uptime_ms: u64,
    records: impl IntoIterator<Item = Record>,
) -> Result<(StateMachine, Vec<Write>), RecoveryError> {
    recover_by(Recovery::new(limits, loads), uptime_ms, records)
}

fn recover_by(
    mut recovery: Recovery,
    uptime_ms: u64,
    records: impl IntoIterator<Item = Record>,
) -> Result<(StateMachine, Vec<Write>), RecoveryError> {
    for record in records {
        recovery.add(record)?;
    }
    let (machine, effects) = recovery.finish(now(uptime_ms))?;
    assert_eq!(replies(&effects), [], "nobody is answered while loading");
    let writes = effects.into_iter().filter_map(|effect| match effect {
        Effect::Persist(write) => Some(write),
        _ => None,
    });
    Ok((machine, writes.collect()))
}

/// Wall time runs with uptime here, from the Unix epoch on.
pub(crate) fn now(ms: u64) -> Now {
    Now { uptime: Uptime::from_millis(ms), wall: WallTime::from_unix_millis(ms) }
}

pub(crate) fn disk_of(records: impl IntoIterator<Item = Record>) -> Disk {
    records.into_iter().map(|record| (record.key(), record)).collect()
}

fn writes_of(effects: Vec<Effect>) -> Vec<Write> {
    let write = |effect| match effect {
        Effect::Persist(write) => write,
        other => panic!("a seal only writes, not {other:?}"),
    };
    effects.into_iter().map(write).collect()
}

fn apply(disk: &mut Disk, writes: &[Write]) {
    for write in writes {
        match write {
            Write::Put(record) => {
                let before = disk.insert(record.key(), record.clone());
                let is_other = matches!(record, Record::Payload(..)) && before.is_some_and(|before| before != *record);
                assert!(!is_other, "a payload is written once: {record:?}");
            }
            Write::Delete(key) => {
                assert!(disk.remove(key).is_some(), "nothing is deleted that was never written: {key:?}");
            }
        }
    }
}

/// The same records with each client's newest id as a load reads it: `begin` does not rewrite the client, since the
/// header itself tells the id.
pub(crate) fn with_newest_ids(disk: &Disk) -> Disk {
    let mut lifted = disk.clone();
    for key in disk.keys() {
        let (Key::Transaction(client, id) | Key::Outcome(client, id)) = key else { continue };
        if let Some(Record::Client(_, record)) = lifted.get_mut(&Key::Client(client.clone())) {
            record.newest_txn_id = record.newest_txn_id.max(Some(*id));
        }
    }
    lifted
}
