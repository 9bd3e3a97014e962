//! Moves to the destination's last commit: `seek --to destination`, and `accept` for a job whose state is outdated.
//!
//! A sink keeps a record of each commit, with its source position, beside the output. `published` reads the last one.
//! `verified` turns a commit whose output may be lost into `Unknown`. `repair_returning_to` drops the later commits.

use ratified_protocol::describe_position;

use super::{
    SeekTarget,
    delivered::{Deliveries, IN_DOUBT, Memory, plan_doubt},
    operator::Operator,
    part::Part,
    planned::{Move, Replayed, describe_gone_input, resolve_in_place},
};
use crate::{
    boxed::boxed,
    commit::{Inspector, LastPublished, Published, RuntimeError},
    connector::position::Checkpoint,
    job::{
        JobError,
        advice::{
            diagnosis::{Check, check_resumable, diagnose, published},
            message::Message,
            remedy::{Facts, LastCommit, Stop, choose},
        },
    },
};

impl Operator {
    /// `seek --to destination`. `has_records` says whether the destination has a record of any part of the job.
    pub(super) async fn plan_return(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        has_records: bool,
    ) -> Result<Option<Move>, JobError> {
        if !part.has_diverged() {
            return Ok(resolve_in_place(part));
        }
        let is_redrive = part.source.is_none();
        match published(inspector, &part.client, &part.found, has_records).await?.verified() {
            LastPublished::Unknown(_) if is_redrive => plan_doubt(part, Deliveries::InDoubt),
            LastPublished::Unknown(why) => Err(self.unknown_end(part, &why).await),
            LastPublished::NoCommit if is_redrive => {
                let effect = "forgets all redriven dead letters, which the destination lacks; redrive them again";
                Ok(Some(Move::new(Vec::new(), effect).with_repair(part.repair_returning_to(None))))
            }
            LastPublished::NoCommit => {
                let planned = self.plan_seek(part, &SeekTarget::Start).await?;
                Ok(planned.map(|planned| planned.with_repair(part.repair_returning_to(None))))
            }
            LastPublished::Commit(last) if is_redrive => self.return_redrive(part, last).await.map(Some),
            LastPublished::Commit(last) => self.return_source(part, last, "seek").await.map(Some),
        }
    }

    /// Continues after the output that only the destination knows. `None` if the job has already passed all of it.
    pub(super) async fn plan_catch_up(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
    ) -> Result<Option<Move>, JobError> {
        let last_known = part.found.last_txn();
        let has_later_output = matches!(
            &part.found.problem,
            Some(RuntimeError::SinkAhead { visible, .. }) if visible.iter().any(|txn| Some(*txn) > last_known)
        );
        let last = match inspector.of_main_sink().published(&part.client).await? {
            LastPublished::Commit(last) if Some(last.write.txn) > last_known => last,
            LastPublished::Unknown(why) if has_later_output => return Err(self.unknown_end(part, &why).await),
            _ => return Ok(None),
        };
        let is_partial = is_partial(&last);
        let loss = describe_loss(&last);
        let mut planned = self.return_source(part, last, "accept").await?;
        planned.effect += &loss;
        if is_partial {
            accept_partial(&mut planned);
        }
        Ok(Some(planned))
    }

    async fn return_source(&mut self, part: &mut Part, last: Published, command: &str) -> Result<Move, JobError> {
        let txn = last.write.txn;
        let is_backward = part.found.lineage.previous.as_ref().is_some_and(|own| own.txn > txn);
        let from = part.decode(Some(&last.position))?;
        let gone = if is_backward { describe_gone_input(part, from.as_ref()).await } else { String::new() };
        self.check_return(part, &last).await?;
        let described = describe_position(last.payload.as_bytes()).unwrap_or_default();
        let effect = format!("{command}: continues after {described}, where the destination's commit {txn} ends{gone}");
        let planned = Move { replayed: Replayed::After(txn), ..Move::new(last.position.clone(), effect) };
        Ok(planned.with_repair(part.repair_returning_to(Some(last))))
    }

    /// Fails unless the source and the transform's state can resume after this commit.
    async fn check_return(&mut self, part: &mut Part, last: &Published) -> Result<(), JobError> {
        let Some(source) = part.source.as_deref_mut() else { return Ok(()) };
        source.restore_sample(last.notes().sample.as_ref());
        let checked = check_resumable(&self.job, &part.client, source, last, Check::Thorough).await;
        let why = match checked {
            Ok(None) => return Ok(()),
            Ok(Some(stop)) => {
                self.report.notes.push(format!("the job will stop again, and name the next command: {stop}"));
                return Ok(());
            }
            Err(error) if error.is_temporary() => return Err(error),
            Err(JobError::State(why)) => format!("cannot load the state of the destination's last commit: {why}"),
            Err(JobError::Source(why)) => format!("the source cannot return to the destination's last commit: {why}"),
            Err(error) => return Err(error),
        };
        Err(self.cannot_return(part, &why).await)
    }

    /// The position of `redrive`'s client is the set of delivered letters.
    async fn return_redrive(&mut self, part: &mut Part, last: Published) -> Result<Move, JobError> {
        let stored = Checkpoint::of_commit(Some(&last.position))?;
        let planned = match self.job.load_state(&part.client, stored.map(|stored| stored.state)).await {
            // The set is lost, so any letter may have been delivered.
            Err(JobError::State(why)) if !why.is_temporary() => {
                Move::new(Memory::LOST.checkpoint(&[], "dead letters in doubt")?, IN_DOUBT)
            }
            Err(error) => return Err(error),
            Ok(_) => {
                let described = describe_position(last.payload.as_bytes()).unwrap_or_default();
                let effect = format!("remembers the {described} that the destination has; redrive any others again");
                Move::new(last.position.clone(), effect)
            }
        };
        Ok(planned.with_repair(part.repair_returning_to(Some(last))))
    }

    pub(super) async fn unknown_end(&mut self, part: &mut Part, why: &str) -> JobError {
        let why = format!("cannot tell how far the destination of {} has come: {why}", part.client);
        self.cannot_return(part, &why).await
    }

    /// The error for a part that cannot continue after the destination's last commit, with the remedies that remain.
    async fn cannot_return(&mut self, part: &mut Part, why: &str) -> JobError {
        let stop = if part.is_behind() { Stop::UnknownOutput } else { Stop::LostOutput };
        let source = part.source.as_deref_mut().filter(|_| part.client == self.job.name);
        let mut facts = match part.found.problem.clone() {
            Some(problem) => {
                boxed(diagnose(&self.job, &problem.into(), &part.client, source.map(|source| source as _))).await
            }
            None => Facts::default(),
        };
        if facts.last_commit != LastCommit::Unverified {
            facts.last_commit = LastCommit::Unrecorded; // The remedies must not count on a usable record of it.
        }
        let message = Message::new(why, choose(stop, &facts).lines());
        JobError::Command(message.on_one_line(self.job.settings.usage.job.as_ref()))
    }
}

/// For a preview: the output that `accept` gives up when it continues after this commit.
pub(super) fn describe_loss(commit: &Published) -> String {
    commit.loss.as_ref().map(|why| format!("; {why}; any lost output is not written again")).unwrap_or_default()
}

/// Whether only some outputs of this commit have reached their destinations.
pub(super) fn is_partial(commit: &Published) -> bool {
    commit.is_visible && !commit.is_done
}

pub(super) fn accept_partial(planned: &mut Move) {
    planned.effect += ", without any of that commit's dead letters or other output that is lost";
    if let Some(repair) = &mut planned.repair {
        repair.accepts_loss = true;
    }
}
