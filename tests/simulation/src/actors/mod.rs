//! The processes that call the coordinator.
//!
//! | Module | Actor |
//! |---|---|
//! | [`engine_job`] | A job under a checkpointing engine such as Flink, with several workers |
//! | [`self_checkpointing_job`] | A job that stores its source position with each commit |
//! | [`participant`] | A resource that polls for decisions, applies them and acknowledges them |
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
    engine_job::{Job, Status},
    participant::Resource,
    random_client::Gossip,
    self_checkpointing_job::SelfJob,
};
pub use self::{
    requests::{abort, ack_own, begin, call, client, commit, handle, id_of, number_of, participant, prepare},
    rpc::Refused,
};
use crate::model::{scheduler::Event, world::World};

/// Everybody in a run.
#[derive(Debug, Default)]
pub struct Cast {
    pub(crate) jobs: Vec<Rc<Job>>,
    pub(crate) self_jobs: Vec<Rc<SelfJob>>,
    pub(crate) resources: Vec<Rc<Resource>>,
}

impl World {
    /// Puts everybody on the stage.
    pub fn populate(self: &Rc<Self>) {
        let jobs: Vec<_> = (0..self.mix.jobs).map(Job::new).collect();
        jobs.iter().for_each(|job| engine_job::start(self, job));
        let self_jobs = (0..self.mix.self_jobs).map(|number| self_checkpointing_job::start(self, number)).collect();
        let resources: Vec<_> = (0..self.mix.participants).map(Resource::new).collect();
        for resource in self.lively(&resources) {
            participant::start(self, resource);
        }
        let gossip = Rc::new(Gossip::default());
        (0..self.mix.strangers).for_each(|number| random_client::start(self, number, &gossip));
        (0..self.mix.groups).for_each(|_| check_back_group::start(self, &gossip));
        if self.mix.operator {
            operator::start(self);
        }
        *self.cast.borrow_mut() = Cast { jobs, self_jobs, resources };
        let mut kernel = self.kernel.borrow_mut();
        kernel.at(0, Event::Start);
        kernel.at(self.mix.heal_at, Event::Heal);
        if self.mix.chaos_every_ms > 0 {
            kernel.at(self.mix.chaos_every_ms, Event::Chaos);
        }
    }

    /// The second resource may be one that stays silent for ever.
    pub(crate) fn lively<'a>(&self, resources: &'a [Rc<Resource>]) -> impl Iterator<Item = &'a Rc<Resource>> {
        resources.iter().take(if self.mix.stuck_participant { 1 } else { 2 })
    }

    /// Whether every job has ended.
    pub fn jobs_ended(&self) -> bool {
        let cast = self.cast.borrow();
        let jobs = cast.jobs.iter().all(|job| job.state.borrow().status != Status::Running);
        jobs && cast.self_jobs.iter().all(|job| job.has_ended())
    }

    /// Clients of jobs that have ended, whatever became of them: their sinks will not answer any more.
    pub fn ended_clients(&self) -> Vec<String> {
        let cast = self.cast.borrow();
        let jobs = cast.jobs.iter().flat_map(|job| (0..3).map(|slot| format!("{}.{slot}", job.sink)));
        jobs.chain(cast.self_jobs.iter().map(|job| job.name())).collect()
    }
}
