//! The actors: the simulated processes that call the coordinator.
//!
//! | Module | Actor | Names |
//! |---|---|---|
//! | [`engine_job`] | A job under a checkpointing engine such as Flink, with several workers | `j0.0` to `j1.2` |
//! | [`self_checkpointing_job`] | A job that stores its source position with each commit | `s0.0`, `s1.0` |
//! | [`participant`] | An external system that polls for decisions, applies and acknowledges them | `p0`, `p1` |
//! | [`check_back_group`] | Producers that the coordinator queries for a prepared transaction's outcome | `g0` |
//! | [`operator`] | An operator who resolves transactions, retires participants and forgets clients | |
//! | [`random_client`] | A client that sends any request in any order | `r0`, `r1` |
//!
//! The jobs take their decisions from the SDK's real `spi::rules`, and simulate only the I/O around it. All actors
//! build their requests with `requests.rs` and send them through `rpc.rs`.

pub mod check_back_group;
pub mod engine_job;
pub mod operator;
pub mod participant;
pub mod random_client;
mod requests;
mod rpc;
pub mod self_checkpointing_job;

use std::rc::Rc;

use self::{
    engine_job::{EngineJob, MAX_PARALLELISM, Status},
    participant::Participant,
    random_client::SharedHistory,
    self_checkpointing_job::SelfCheckpointingJob,
};
pub use self::{
    requests::{
        abort, ack_as_own_sink, begin, client_name, commit, handle_payload, participant_name, prepare,
        txn_id_from_number, txn_number, txn_request,
    },
    rpc::CallError,
};
use crate::model::{scheduler::Event, world::World};

/// The actors whose state the fault injection and the invariants need.
#[derive(Debug, Default)]
pub struct Actors {
    pub(crate) engine_jobs: Vec<Rc<EngineJob>>,
    pub(crate) self_checkpointing_jobs: Vec<Rc<SelfCheckpointingJob>>,
    pub(crate) participants: Vec<Rc<Participant>>,
}

impl World {
    /// Starts the actors that `mix`, the run's random configuration, calls for. Also schedules the coordinator's start,
    /// the first fault and the end of all faults (`Event::Heal`).
    pub fn start_actors(self: &Rc<Self>) {
        let mut actors = Actors::default();
        for number in 0..self.mix.jobs {
            let job = EngineJob::new(number);
            engine_job::start(self, &job);
            actors.engine_jobs.push(job);
        }
        for number in 0..self.mix.self_jobs {
            let job = self_checkpointing_job::start(self, number);
            actors.self_checkpointing_jobs.push(job);
        }
        actors.participants = (0..self.mix.participants).map(Participant::new).collect();
        for participant in self.responsive_participants(&actors.participants) {
            participant::start(self, participant);
        }
        let history = Rc::new(SharedHistory::default());
        for number in 0..self.mix.random_clients {
            random_client::start(self, number, &history);
        }
        for _ in 0..self.mix.groups {
            check_back_group::start(self, &history);
        }
        if self.mix.operator {
            operator::start(self);
        }
        *self.actors.borrow_mut() = actors;

        let mut scheduler = self.scheduler.borrow_mut();
        scheduler.schedule_at(0, Event::StartCoordinator);
        scheduler.schedule_at(self.mix.heal_at, Event::Heal);
        if self.mix.chaos_every_ms > 0 {
            scheduler.schedule_at(self.mix.chaos_every_ms, Event::InjectFault);
        }
    }

    /// Returns the participants that run. With `Mix::stuck_participant`, the second one is never started.
    pub(crate) fn responsive_participants<'a>(
        &self,
        participants: &'a [Rc<Participant>],
    ) -> impl Iterator<Item = &'a Rc<Participant>> {
        participants.iter().take(if self.mix.stuck_participant { 1 } else { 2 })
    }

    /// Returns whether every job has finished or halted.
    pub fn have_jobs_ended(&self) -> bool {
        let actors = self.actors.borrow();
        actors.engine_jobs.iter().all(|job| job.state.borrow().status != Status::Running)
            && actors.self_checkpointing_jobs.iter().all(|job| job.has_ended())
    }

    /// Returns every client name that a job of this run can use.
    pub fn job_client_names(&self) -> Vec<String> {
        let actors = self.actors.borrow();
        let mut names = Vec::new();
        for job in &actors.engine_jobs {
            names.extend((0..MAX_PARALLELISM).map(|slot| format!("{}.{slot}", job.sink_name)));
        }
        names.extend(actors.self_checkpointing_jobs.iter().map(|job| job.client_name()));
        names
    }
}
