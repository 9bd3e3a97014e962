//! Commands beside the running copies of a job with a standby or parking.
//!
//! 1. The command starts a heartbeat, so that no copy takes the job.
//! 2. It changes the nonce in the job's flags. The owner then commits what it has read, and removes its heartbeat.
//! 3. It fences an owner that keeps running.
//! 4. It inspects the job, and plans or applies its change.
//! 5. It removes its heartbeat. If it is killed instead, the copies continue after their timeout.
//!
//! `confirmation.rs` keeps the question to the operator outside these steps. The *flags* are stored records: the pause,
//! the last error that stopped the job, and the nonce. A *parked* copy stays up after such an error.

use std::time::Duration;

use ratified_protocol::ClientName;
use tokio::time::{Instant, sleep};

use super::{ClientStatus, Command, operator::Operator, part::Part};
use crate::{
    boxed::boxed,
    commit::{Beat, Flags, Heartbeat, LastStop, Liveness, Replicas, Role, RuntimeError},
    job::{JobError, repeat::Repeatability},
    redact::escaped,
};

const RELEASE_POLL: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(15);

pub(super) struct Copies {
    pub(super) replicas: Replicas,
    /// As they were before the command.
    pub(super) flags: Flags,
    pub(super) heartbeat: Option<Heartbeat>,
    /// The source lets a copy give the job up and continue.
    can_yield: bool,
    /// A claim on the job is that of a copy which waits after it has lost its turn.
    pub(super) yield_to_commands: bool,
    /// A copy had the job when the command started.
    pub(super) had_owner: bool,
    /// The heartbeat of another command, perhaps a killed one, was holding the copies back.
    pub(super) follows_command: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Absent,
    Released,
    /// It is dead or frozen.
    Silent,
    Running,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Until {
    Released,
    NextBeat,
}

/// Why the copies of this job cannot give it up and continue, if that is so.
pub(super) fn why_copies_must_stop(job: &ClientName, parts: &[Part]) -> Option<&'static str> {
    match parts.iter().find(|part| part.client == *job).and_then(|part| part.source.as_ref()) {
        None => Some("its source assigns the partitions to the copies"),
        Some(source) if !Repeatability::of(source.capabilities()).after_restart() => {
            Some("a channel cannot repeat its input")
        }
        Some(_) => None,
    }
}

impl Operator {
    /// Leaves `copies` empty unless the job keeps records about them.
    pub(super) async fn read_copies(&mut self, can_yield: bool) -> Result<(), RuntimeError> {
        let Some(mut replicas) = self.job.replicas().await? else { return Ok(()) };
        boxed(replicas.read_first()).await?;
        let flags = replicas.flags().read().await?;
        // Otherwise a claim is that of a copy without these options, which fencing would end.
        let has_traces = !replicas.beats().is_empty() || flags.paused().is_some() || flags.parked().is_some();
        let yield_to_commands = can_yield && (has_traces || !replicas.is_claimed());
        let follows_command = !replicas.alive(Role::Command).is_empty();
        self.copies = Some(Copies {
            replicas,
            flags,
            heartbeat: None,
            can_yield,
            yield_to_commands,
            had_owner: false,
            follows_command,
        });
        Ok(())
    }

    /// For a command that has let time pass without holding the job.
    pub(super) async fn read_copies_again(&mut self) -> Result<(), RuntimeError> {
        let can_yield = self.copies.as_ref().is_some_and(|copies| copies.can_yield);
        self.read_copies(can_yield).await
    }

    /// Whether a copy that gives way to commands has the job, and no error is known to stop it.
    pub(super) fn has_working_owner(&self) -> bool {
        self.copies.as_ref().is_some_and(|Copies { replicas, flags, yield_to_commands, .. }| {
            let is_stopped = flags.paused().is_some() || flags.unresolved().is_some();
            *yield_to_commands && !is_stopped && !replicas.alive(Role::Owner).is_empty()
        })
    }

    /// Whether a working owner has reported no failing input, and proves to be alive. This does not disturb it.
    pub(super) async fn is_healthy(&mut self) -> Result<bool, RuntimeError> {
        if !self.has_working_owner() {
            return Ok(false);
        }
        let found = self.job.glance().await?;
        if found.lineage.notes.failing_input.is_some() {
            return Ok(false);
        }
        // The input may have killed the owner a moment ago, without any error.
        let is_running = matches!(found.holder, Some((Liveness::Running, _)));
        Ok(is_running || self.watch_owner(Until::NextBeat).await? == Owner::Running)
    }

    /// Steps 1 to 3. A preview displaces no owner.
    pub(super) async fn take_job(&mut self, command: &Command) -> Result<(), JobError> {
        let is_preview = self.is_preview();
        let Some(copies) = &mut self.copies else { return Ok(()) };
        if is_preview {
            // The rehearsal opens the job, so it must not meet the retry of a parked copy.
            if *command == Command::Skip
                && (copies.flags.parked().is_some() || copies.replicas.alive(Role::Owner).is_empty())
            {
                copies.heartbeat = Some(copies.replicas.announce_command(command.name()).await?);
                self.wait_for_owner().await?;
            }
            return Ok(());
        }
        self.request_job().await?;
        let owner = self.wait_for_owner().await?;
        // The other commands fence a silent owner when they open the job. Fencing it here would also publish its
        // pending commits, which `seek --to start` must drop.
        let needs_fence = owner == Owner::Running || (owner == Owner::Silent && matches!(command, Command::Redrive(_)));
        if needs_fence && let Err(error) = self.fence_owner().await {
            // The inspection explains a permanent error, and the command may resolve it.
            if error.is_temporary() {
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Steps 1 and 2.
    pub(super) async fn request_job(&mut self) -> Result<(), RuntimeError> {
        let Some(copies) = &mut self.copies else { return Ok(()) };
        copies.heartbeat = Some(copies.replicas.announce_command(self.request.command.name()).await?);
        copies.replicas.flags().note_command().await
    }

    /// A `redrive` or a `skip` would keep writing after a pause. The heartbeat of a killed one runs out.
    pub(super) async fn wait_for_other_commands(&mut self) -> Result<(), RuntimeError> {
        self.read_copies_again().await?;
        let Some(copies) = &mut self.copies else { return Ok(()) };
        let mut has_logged = false;
        while let Some(other) = copies.replicas.alive(Role::Command).pop() {
            if !std::mem::replace(&mut has_logged, true) {
                tracing::warn!(command = ?describe_command(&other), "waiting for another command to end");
            }
            sleep(self.job.settings.standby_timing.command_poll()).await;
            boxed(copies.replicas.read_first()).await?;
        }
        Ok(())
    }

    pub(super) async fn wait_for_owner(&mut self) -> Result<Owner, RuntimeError> {
        let owner = self.watch_owner(Until::Released).await?;
        if let Some(copies) = &mut self.copies {
            copies.had_owner = matches!(owner, Owner::Released | Owner::Running);
        }
        Ok(owner)
    }

    /// Waits at most long enough for a live owner to beat again.
    async fn watch_owner(&mut self, until: Until) -> Result<Owner, RuntimeError> {
        let Some(copies) = self.copies.as_mut().filter(|copies| copies.yield_to_commands) else {
            return Ok(Owner::Absent);
        };
        let needed = self.job.settings.standby_timing.timeout / 2;
        let deadline = Instant::now() + needed.min(LONGEST_WAIT);
        let before = copies.replicas.alive(Role::Owner);
        if !before.is_empty() {
            match until {
                Until::Released => {
                    tracing::warn!(job = %self.job.name, "waiting for the active copy to release the job")
                }
                Until::NextBeat => tracing::warn!(job = %self.job.name, "waiting for the active copy's next heartbeat"),
            }
        }
        let is_later =
            |beat: &Beat| before.iter().any(|earlier| earlier.owner == beat.owner && earlier.beat < beat.beat);
        loop {
            boxed(copies.replicas.read_first()).await?;
            let alive = copies.replicas.alive(Role::Owner);
            if until == Until::NextBeat && alive.iter().any(is_later) {
                return Ok(Owner::Running);
            }
            if alive.is_empty() || Instant::now() >= deadline {
                // A heartbeat that is stored unchanged shows silence once it has timed out, or once a live owner would
                // have renewed it. If `LONGEST_WAIT` has cut the wait short, the owner counts as running.
                let is_unchanged = copies.replicas.beats().iter().any(|beat| before.contains(beat));
                return Ok(match (alive.is_empty(), is_unchanged) {
                    (true, false) if before.is_empty() => Owner::Absent,
                    (true, false) => Owner::Released,
                    (true, true) => Owner::Silent,
                    (false, true) if needed <= LONGEST_WAIT => Owner::Silent,
                    (false, _) => Owner::Running,
                });
            }
            sleep(RELEASE_POLL).await;
        }
    }

    /// Opens and closes the job with all the checks of a start. That ends the owner's transaction, and finishes its
    /// commits.
    pub(super) fn fence_owner(&self) -> impl Future<Output = Result<(), RuntimeError>> + use<> {
        let mut builder = self.job.sink_builder(None);
        builder.settings.first_start = false;
        let opening = builder.open(self.job.name.clone());
        async move { opening.await?.close().await }
    }

    /// Whether the command ignores a claim on this part, instead of failing.
    pub(super) fn overrides_claim(&self, client: &ClientName) -> bool {
        *client == self.job.name && self.copies.as_ref().is_some_and(|copies| copies.yield_to_commands)
    }

    /// Whether this is a preview, during which a copy keeps committing this part.
    pub(super) fn is_beside_owner(&self, part: &Part) -> bool {
        let has_owner = self.copies.as_ref().is_some_and(|copies| !copies.replicas.alive(Role::Owner).is_empty());
        has_owner && self.is_preview() && self.overrides_claim(&part.client)
    }

    /// Ends the parking once its input is passed. A quiet source may never let a copy prove its progress.
    pub(super) async fn resolve_stop(&self) {
        let Some(store) = self.copies.as_ref().map(|copies| copies.replicas.flags()) else { return };
        let resolve = async {
            match store.read().await?.unresolved() {
                Some(stop) => store.set_stop(&LastStop { is_resolved: true, ..stop.clone() }).await,
                None => Ok(()),
            }
        };
        if let Err(error) = resolve.await {
            tracing::debug!(
                error = %escaped(&error),
                "cannot mark the last stop as resolved; the next copy that makes progress does"
            );
        }
    }

    /// Step 5.
    pub(super) async fn release_job(&mut self) {
        if let Some(heartbeat) = self.copies.as_mut().and_then(|copies| copies.heartbeat.take()) {
            heartbeat.release().await;
        }
    }

    /// Adds the heartbeats and the flags to the job's status, or to that of its first partition.
    pub(super) fn describe_copies(&self, status: &mut ClientStatus) {
        let Some(Copies { replicas, flags, .. }) = &self.copies else { return };
        if status.client == self.job.name {
            status.active = Some(replicas.alive(Role::Owner).into_iter().map(|beat| beat.owner).collect());
            let holders = replicas.beats().into_iter().filter(|beat| beat.role != Role::Paused);
            let named = holders.map(|beat| match beat.role {
                Role::Command => (describe_command(&beat), beat.age()),
                _ => (beat.owner.clone(), beat.age()),
            });
            status.heartbeats = named.collect();
        }
        status.held_by = replicas.alive(Role::Command).first().map(describe_command);
        status.stop_summary = flags.stop.as_ref().and_then(|stop| stop.summary.clone());
        status.pause = flags.paused().cloned();
        status.is_parked = flags.parked().is_some();
        status.last_stop = flags.stop.as_ref().map(|stop| stop.error.clone());
        // A later command may have resolved the stop, and only the next attempt can tell.
        let last_command = status.actions.first().map(|action| action.time);
        if let Some(stop) = flags.unresolved().filter(|stop| last_command < Some(stop.error.time)) {
            status.problem.get_or_insert_with(|| stop.error.cause.clone());
        }
    }
}

pub(super) fn describe_command(beat: &Beat) -> String {
    match &beat.command {
        Some(name) => format!("the command `{name}` of {}", beat.owner),
        None => format!("a command of {}", beat.owner),
    }
}
