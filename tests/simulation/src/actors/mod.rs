//! The processes that call the coordinator.
//!
//! | Module | Actor |
//! |---|---|
//! | [`engine_job`] | A job under a checkpointing engine such as Flink, with several workers |
//! | [`self_checkpointing_job`] | A job that stores its source position with each commit |
//! | [`participant_name`] | A resource that polls for decisions, applies them and acknowledges them |
//! | [`check_back_group`] | Producers whom the coordinator asks for the outcome of a prepared transaction |
//! | [`operator`] | An operator who resolves transactions, retires participants and forgets clients |
//! | [`random_client`] | A client that sends any request in any order |
//!
//! The jobs take their decisions from the SDK's real `runtime::decide`, and simulate only the I/O around it. All actors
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
    engine_job::{EngineJob, Status},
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

/// Everybody in a run.
#[derive(Debug, Default)]
pub struct Actors {
    pub(crate) engine_jobs: Vec<Rc<EngineJob>>,
    pub(crate) self_checkpointing_jobs: Vec<Rc<SelfCheckpointingJob>>,
    pub(crate) participants: Vec<Rc<Participant>>,
}

impl World {
    /// Puts everybody on the stage.
    pub fn start_actors(self: &Rc<Self>) {
        let jobs: Vec<_> = (0..self.mix.jobs).map(EngineJob::new).collect();
        jobs.iter().for_each(|job| engine_job::start(self, job));
        let self_jobs = (0..self.mix.self_jobs).map(|number| self_checkpointing_job::start(self, number)).collect();
        let resources: Vec<_> = (0..self.mix.participants).map(Participant::new).collect();
        for resource in self.responsive_participants(&resources) {
            participant::start(self, resource);
        }
        let gossip = Rc::new(SharedHistory::default());
        (0..self.mix.random_clients).for_each(|number| random_client::start(self, number, &gossip));
        (0..self.mix.groups).for_each(|_| check_back_group::start(self, &gossip));
        if self.mix.operator {
            operator::start(self);
        }
        *self.actors.borrow_mut() =
            Actors { engine_jobs: jobs, self_checkpointing_jobs: self_jobs, participants: resources };
        let mut kernel = self.scheduler.borrow_mut();
        kernel.schedule_at(0, Event::StartCoordinator);
        kernel.schedule_at(self.mix.heal_at, Event::Heal);
        if self.mix.chaos_every_ms > 0 {
            kernel.schedule_at(self.mix.chaos_every_ms, Event::InjectFault);
        }
    }

    /// The second resource may be one that stays silent for ever.
    pub(crate) fn responsive_participants<'a>(
        &self,
        resources: &'a [Rc<Participant>],
    ) -> impl Iterator<Item = &'a Rc<Participant>> {
        resources.iter().take(if self.mix.stuck_participant { 1 } else { 2 })
    }

    /// Whether every job has ended.
    pub fn have_jobs_ended(&self) -> bool {
        let cast = self.actors.borrow();
        let jobs = cast.engine_jobs.iter().all(|job| job.state.borrow().status != Status::Running);
        jobs && cast.self_checkpointing_jobs.iter().all(|job| job.has_ended())
    }

    /// Clients of jobs that have ended, whatever became of them: their sinks will not answer any more.
    pub fn job_client_names(&self) -> Vec<String> {
        let cast = self.actors.borrow();
        let jobs = cast.engine_jobs.iter().flat_map(|job| (0..3).map(|slot| format!("{}.{slot}", job.sink_name)));
        jobs.chain(cast.self_checkpointing_jobs.iter().map(|job| job.client_name())).collect()
    }
}
