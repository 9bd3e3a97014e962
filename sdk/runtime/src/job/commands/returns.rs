//! Moves to the destination's last commit: `seek --to destination`, and `accept` for a job whose state is outdated.
//! `published` gives that commit, `None` if there is none, or the reason why the destination's records cannot tell.

use ratified_protocol::describe_position;

use super::{
    SeekTarget,
    delivered::Memory,
    moves::{IN_DOUBT, Move, gone_before, plan_doubt, repair, resolving},
    operator::{Operator, Part},
    shared::has_diverged,
};
use crate::{
    boxed::boxed,
    commit::{Inspector, Published, RuntimeError},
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
    pub(super) async fn plan_return(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        has_records: bool,
    ) -> Result<Option<Move>, JobError> {
        if !has_diverged(part) {
            return Ok(resolving(part, None, false));
        }
        match Published::verified(published(inspector, &part.client, &part.found, has_records).await?) {
            Err(_) if part.source.is_none() => plan_doubt(part, true),
            Err(why) => Err(self.cannot_return(part, &unknown_end(part, &why)).await),
            Ok(None) if part.source.is_none() => {
                let effect = "forgets all redriven dead letters, which the destination lacks; redrive them again";
                Ok(Some(Move::new(Vec::new(), effect, repair(part, true, None))))
            }
            Ok(None) => {
                let mut planned = self.plan_seek(part, &SeekTarget::Start).await?;
                planned.iter_mut().for_each(|planned| planned.repair = repair(part, true, None));
                Ok(planned)
            }
            Ok(Some(last)) if part.source.is_none() => self.return_redrive(part, last).await.map(Some),
            Ok(Some(last)) => self.return_source(part, last, "seek").await.map(Some),
        }
    }

    /// Continues after the output that only the destination knows. `None` if the job has already passed all of it.
    pub(super) async fn plan_catch_up(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
    ) -> Result<Option<Move>, JobError> {
        let own = part.found.last_txn();
        let has_later_output = matches!(
            &part.found.problem,
            Some(RuntimeError::SinkAhead { visible, .. }) if visible.iter().any(|txn| Some(*txn) > own)
        );
        let last = match published(inspector, &part.client, &part.found, true).await? {
            Ok(Some(last)) if Some(last.write.txn) > own => last,
            Err(why) if has_later_output => return Err(self.cannot_return(part, &unknown_end(part, &why)).await),
            _ => return Ok(None),
        };
        let is_partial = is_partial(&last);
        let loss = loss_of(&last);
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
        let gone = if is_backward { gone_before(part, from.as_ref()).await } else { String::new() };
        if let Some(source) = part.source.as_deref_mut() {
            source.restore_sample(last.notes().sample.as_ref());
            let checked = check_resumable(&self.job, &part.client, source, &last, Check::Thorough).await;
            let why = match checked {
                Ok(stop) => {
                    self.report
                        .notes
                        .extend(stop.map(|stop| format!("the job will stop again, and name the next command: {stop}")));
                    None
                }
                Err(error) if error.is_temporary() => return Err(error),
                Err(JobError::State(why)) => {
                    Some(format!("cannot load the state of the destination's last commit: {why}"))
                }
                Err(JobError::Source(why)) => {
                    Some(format!("the source cannot return to the destination's last commit: {why}"))
                }
                Err(error) => return Err(error),
            };
            if let Some(why) = why {
                return Err(self.cannot_return(part, &why).await);
            }
        }
        let described = describe_position(last.payload.as_bytes()).unwrap_or_default();
        let effect = format!("{command}: continues after {described}, where the destination's commit {txn} ends{gone}");
        let mut planned = Move::new(last.position.clone(), effect, repair(part, true, Some(last)));
        planned.replays_after = Some(Some(txn));
        Ok(planned)
    }

    /// The position of `redrive`'s client is the set of delivered letters.
    async fn return_redrive(&mut self, part: &mut Part, last: Published) -> Result<Move, JobError> {
        let stored = Checkpoint::of_commit(Some(&last.position))?;
        let (position, effect) = match self.load_state(part, stored.map(|stored| stored.state)).await {
            Err(JobError::State(why)) if !why.is_temporary() => {
                (Memory::LOST.checkpoint(&[], "dead letters in doubt")?, IN_DOUBT.to_owned())
            }
            Err(error) => return Err(error),
            Ok(_) => {
                let described = describe_position(last.payload.as_bytes()).unwrap_or_default();
                (
                    last.position.clone(),
                    format!("remembers the {described} that the destination has; redrive any others again"),
                )
            }
        };
        Ok(Move::new(position, effect, repair(part, true, Some(last))))
    }

    /// The error for a part that cannot continue after the destination's last commit, with the remedies that remain.
    pub(super) async fn cannot_return(&mut self, part: &mut Part, why: &str) -> JobError {
        let stop = if part.is_behind() { Stop::UnknownOutput } else { Stop::LostOutput };
        let source = part.source.as_deref_mut().filter(|_| part.client == self.job.name);
        let mut facts = match part.found.problem.clone() {
            Some(problem) => {
                boxed(diagnose(&self.job, &problem.into(), &part.client, source.map(|source| source as _))).await
            }
            None => Facts::default(),
        };
        if facts.last_commit != LastCommit::Unverified {
            facts.last_commit = LastCommit::Unrecorded;
        }
        let message = Message::new(why, choose(stop, &facts).lines());
        JobError::Command(message.on_one_line(self.job.settings.usage.job.as_ref()))
    }
}

/// For a preview: the output that `accept` gives up when it continues after this commit.
pub(super) fn loss_of(commit: &Published) -> String {
    commit.loss.as_ref().map(|why| format!("; {why}; any lost output is not written again")).unwrap_or_default()
}

pub(super) fn unknown_end(part: &Part, why: &str) -> String {
    format!("cannot tell how far the destination of {} has come: {why}", part.client)
}

/// Whether only some outputs of this commit have reached their destinations.
pub(super) fn is_partial(commit: &Published) -> bool {
    commit.is_visible && !commit.is_done
}

pub(super) fn accept_partial(planned: &mut Move) {
    planned.effect += ", without any of that commit's dead letters or other output that is lost";
    planned.repair.iter_mut().for_each(|repair| repair.accepts_loss = true);
}
