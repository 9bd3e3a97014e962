//! Commands for a job without a disk whose position is with another kind of sink in the same database.

use ratified_protocol::ClientName;

use super::{Command, SeekTarget, operator::Operator, part::Part, planned::Move};
use crate::{
    commit::{Inspection, OtherSink},
    connector::{erased::DynSink as _, position::Checkpoint},
    job::{JobError, advice::diagnosis::described, checks::deploy::check_resume},
};

const USE_PREVIOUS_SINK: &str = "pass that sink to .previous_sink(...) for one run";

impl Operator {
    /// `None` for a job with a coordinator, whose position does not depend on its sink.
    pub(super) async fn other_sink(&mut self, client: &ClientName) -> Result<Option<OtherSink>, JobError> {
        if self.job.has_coordinator() {
            return Ok(None);
        }
        let services = self.job.sinks.capabilities().services;
        Ok(Some(OtherSink::read(&services, client).await?))
    }

    /// Only a command that says where to continue may run while the other sink has the position.
    pub(super) async fn check_other_sink(&mut self, part: &mut Part, command: &Command) -> Result<(), JobError> {
        let Some(other) = self.other_sink(&part.client).await? else { return Ok(()) };
        let own = part.found.item.as_ref().map(|item| item.epoch);
        if other.ran_after(own) {
            let found = other.inspect()?;
            self.reject_if_running(&part.client, &found)?;
            part.other_sink = Some(found);
        }
        let Some(error) = other.check(&part.client, own).err().filter(|_| part.source.is_some()) else { return Ok(()) };
        part.lacks_state = true;
        match command {
            Command::Accept if part.other_sink.is_some() => Ok(()),
            Command::Accept
            | Command::Skip
            | Command::Redrive(_)
            | Command::Seek(SeekTarget::Next | SeekTarget::Initial) => Err(error.into()),
            Command::Seek(_) | Command::Reset | Command::Status | Command::Pause | Command::Resume => Ok(()),
        }
    }

    /// Copies the position, with the state that is part of it. This sink can neither finish the other's commits nor
    /// read its store.
    pub(super) async fn plan_other_sink(&mut self, part: &mut Part, other: &Inspection) -> Result<Move, JobError> {
        if other.pending > 0 {
            let why = format!("the other sink's last commit is unfinished; {USE_PREVIOUS_SINK}");
            return Err(JobError::Command(why));
        }
        let store = self.job.settings.config.state_store.clone();
        let checked = match part.source.as_deref_mut() {
            Some(source) => check_resume(&self.job, source, other, store).await.map(drop),
            None => {
                let stored = Checkpoint::of_commit(other.position.as_deref())?;
                self.job.load_state(&part.client, stored.map(|stored| stored.state)).await.map(drop)
            }
        };
        checked.map_err(|error| {
            JobError::Command(format!(
                "cannot continue from the other sink's position alone: {error}. To move the job's stored state too, \
                 {USE_PREVIOUS_SINK}"
            ))
        })?;
        let after = described(other).map(|position| format!(", after {position}")).unwrap_or_default();
        let effect = format!("accept: continues from the other sink's last commit{after}");
        let repair = part.found.problem.is_some().then(|| part.repair_keeping_pending());
        Ok(Move { repair, ..Move::new(other.position.clone().unwrap_or_default(), effect) })
    }
}
