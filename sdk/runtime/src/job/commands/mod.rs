//! The commands by which an operator inspects a job and resolves its stops.
//!
//! A command plans, shows a preview, and applies the plan once it is confirmed. It works on *parts*: a client for the
//! job or for each partition, and one without a source that remembers the letters which `redrive` has delivered.
//!
//! `part.found` is the client's stored state. Its `problem` is a difference from the destination that would stop the
//! job, and `pending` counts its unfinished commits. `has_other_store` means a restored or replaced coordinator. A
//! *move* commits another position without output. Its *repair* makes `open` resolve the difference instead of failing.
//! A *copy* is a process of the job, and the *owner* is the copy that runs it.

#[cfg(feature = "cli")]
pub(super) mod cli;
mod confirmation;
mod consent;
mod delivered;
mod exports;
mod inspect;
mod letter_owners;
mod moves;
mod operator;
mod other_sink;
mod part;
mod pause;
mod planned;
#[cfg(feature = "cli")]
pub(super) mod recipients;
mod redrive;
mod renamed;
mod replicas;
mod report;
mod returns;
mod seek;
mod shared;
mod shared_return;
mod skip;
mod status;

use std::{fmt, path::PathBuf, sync::Arc, time::SystemTime};

#[cfg(feature = "cli")]
pub use self::cli::{ChangeFlags, JobCommand};
pub(super) use self::{
    operator::{Operator, Request},
    shared::erase_shared,
};
pub use self::{
    report::{ClientStatus, CommandReport},
    shared::{SharedPositions, SplitRecords},
};

/// A command for [`JobBuilder::execute`](super::JobBuilder::execute).
///
/// Commands cover all partitions of a job, and can be repeated after a crash. They take the job from a copy that has a
/// [standby](super::JobBuilder::standby) or [parks](super::JobBuilder::park_on_error), and a copy continues afterwards.
/// Any other running job must be stopped first, as must one that reads a `channel` or a `KafkaGroup`. `Status` works
/// beside any job.
///
/// The copies keep running while a command waits for its [confirmation](CommandOptions::confirm).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command {
    /// Reports the position, lag, last commit, owner and destination. It fences nothing.
    Status,
    /// Moves the position.
    Seek(SeekTarget),
    /// Makes the input that stopped the job a dead letter, or sets a bad file aside. The inputs before it are written.
    ///
    /// | The job stopped at | This passes |
    /// |---|---|
    /// | An input that is unreadable, makes a step fail or panic, or makes the sink fail | That input, one per partition |
    /// | An input on which a step keeps failing temporarily | That input, once its retries have failed again |
    /// | An output of a stateful step or a timer that the sink rejects | Only the rejected outputs of that call |
    /// | A captured change | The failing changes of its source transaction |
    /// | An exceeded dead-letter budget | The rejected inputs, until the job is within its budget again |
    /// | A file that a directory source cannot read | The file, until it changes |
    ///
    /// Beside a working copy that has reported no failing input, the command does nothing.
    ///
    /// To find the input, the preview runs the job in transactions that it aborts, also in a dry run. The transform's
    /// side effects therefore happen, and decided commits are published. A `channel` delivers each input once, so its
    /// preview cannot show the input.
    Skip,
    /// Sends the dead letters in a JSON Lines file, or a directory of them, through the transform to the sink. Each is
    /// written once, however often the command is repeated.
    ///
    /// A letter holds all that is needed to parse it, such as its CSV header, so the original input may be gone. If a
    /// CSV letter's `reason` lacks the header, as in release 0.3.0, the file's present header is used. The command asks
    /// you to add the old header as the first line of `content` if the file's columns have changed, or if a directory's
    /// file no longer has the record.
    ///
    /// Letters of other jobs are held back, and do not count as undelivered. A line's field `job` names its job.
    /// Without that field, the SQL sinks recognize the letters of recent commits, and any other letter counts as this
    /// job's.
    ///
    /// The command also holds back a letter that could overwrite newer input, duplicate a row or be incomplete. It then
    /// gives the reason and the remedy.
    ///
    /// The command remembers the delivered letters. Beyond several hundred, that list is kept in the state directory or
    /// the state store. If it is lost, every letter needs [`CommandOptions::again`].
    ///
    /// The command commits as the client `NAME.redrive`, which a restricted token must cover.
    Redrive(PathBuf),
    /// Continues despite the lost or edited input, the lost output, the new name or the new kind of sink that stopped
    /// the job. It repeats no input.
    ///
    /// Remove a dead-letter directory only after a clean stop, because a commit stages its dead letters there. If it
    /// was removed during a commit, `accept` continues without those letters.
    Accept,
    /// Finishes pending commits, and then removes the job's position, state, claims, markers and slots. The output
    /// stays.
    ///
    /// The job stays paused if it parks, or if the command has taken it from a running copy.
    Reset,
    /// Stops all copies from committing, also after restarts and deploys. Their processes stay up. When it returns, the
    /// job has no open transaction in its destination.
    Pause,
    /// Ends a pause, or makes a parked job try again now.
    Resume,
}

/// Where [`Command::Seek`] moves a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SeekTarget {
    /// The oldest input that still exists, whatever the source's starting option says. A transform's state starts
    /// empty.
    ///
    /// A job that has lost its stored position starts over by itself if its main destination is new, such as a deleted
    /// directory or a recreated table. Old dead letters and markers do not prevent that. The job still stops in these
    /// cases:
    ///
    /// - The destination was only emptied, so consumers may have taken the output.
    /// - The job's state survived, for example in the schema `ratified`.
    /// - Markers remain, and the sink cannot tell whether it has rows. This applies to lake tables and most custom
    ///   sinks.
    Start,
    /// Past all present input.
    End,
    /// The first input at or after this time.
    Time(SystemTime),
    /// A position in the source's own notation, such as a line number.
    At(String),
    /// The last commit that the destination has. This neither repeats nor omits output, after the destination was
    /// restored or the job's state was lost.
    ///
    /// It returns to the last commit that wrote output, so it undoes a seek that no output has followed.
    ///
    /// If that commit is still staged, the command publishes it. If its data turns out to be lost and the sink lists
    /// none of it as visible, the command shows a second preview, and returns to the commit before it. This repeats the
    /// lost commit's dead letters, and any published part that the sink cannot list, such as files that consumers have
    /// removed.
    ///
    /// After the loss of a state directory, the command cannot be exact in these cases, and reports them. Restore the
    /// directory if you can, or follow the command's error.
    ///
    /// - The sink keeps no claims.
    /// - The lost directory held more than 16 KiB of transform state.
    /// - The lost directory held a directory source's index of finished files.
    ///
    /// If the host died during a commit, that commit's staged dead letters or spool may be lost too. `accept` continues
    /// without them.
    Destination,
    /// The start of a new file that has replaced the one that was read. It changes nothing if there is none, so a
    /// scheduler can give it before each run.
    ///
    /// To recognize old rows, the job looks for ten sampled lines of the earlier file in the new one, and compares the
    /// checksums of the last 31 files. It also recognizes the same rows in the same order with reformatted dates or
    /// numbers, or with other columns. The sample can miss a few old rows among new ones.
    ///
    /// | The file | Result |
    /// |---|---|
    /// | Is unchanged, or has grown | Nothing changes |
    /// | Has other records | The job moves to its start |
    /// | Has sampled lines, as after a correction, or is an earlier delivery | An error, unless the sink upserts |
    /// | Is empty, or only the start of the earlier file | An error, until the file is complete or replaced |
    /// | Replaced a file that was not read to its end | An error. Restore that file, or give up its rest with `accept` |
    ///
    /// For a file with sampled lines, `accept` skips every line that the job may already have loaded, and continues
    /// after them.
    Next,
    /// Where the program starts a job that has no position: at the source's `start_at`, at the offsets of an adopted
    /// consumer group, or else at the oldest input. Use it at the first deploy of a job with
    /// [`require_position`](super::JobBuilder::require_position). The next run chooses the position.
    ///
    /// It changes nothing if the job has a position, unless another kind of source has stored that.
    Initial,
}

impl Command {
    const fn name(&self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Seek(_) => "seek",
            Self::Skip => "skip",
            Self::Redrive(_) => "redrive",
            Self::Accept => "accept",
            Self::Reset => "reset",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }
}

type Confirm = Arc<dyn Fn(&CommandReport) -> bool + Send + Sync>;

/// How a [`Command`] is applied. By default it is applied without asking.
#[derive(Clone, Default)]
pub struct CommandOptions {
    is_dry_run: bool,
    is_forced: bool,
    sends_again: bool,
    may_overwrite: bool,
    is_forward: bool,
    reason: String,
    confirm: Option<Confirm>,
    /// `confirm` only prints the preview, as for `--yes`.
    pub(in crate::job) is_unattended: bool,
}

impl CommandOptions {
    /// Only previews the command.
    #[must_use]
    pub fn dry_run(mut self, is_dry_run: bool) -> Self {
        self.is_dry_run = is_dry_run;
        self
    }

    /// Overrides the claim of a process on another host that has crashed. If it does still run, it is fenced.
    #[must_use]
    pub fn force(mut self, is_forced: bool) -> Self {
        self.is_forced = is_forced;
        self
    }

    /// Makes `redrive` also send letters whose rows a replay or an earlier `redrive` may have written. Each is sent
    /// once more.
    #[must_use]
    pub fn again(mut self, sends_again: bool) -> Self {
        self.sends_again = sends_again;
        self
    }

    /// Lets `redrive` write to a sink in which a record can replace a newer one, such as an upserting table.
    #[must_use]
    pub fn overwrite(mut self, may_overwrite: bool) -> Self {
        self.may_overwrite = may_overwrite;
        self
    }

    /// Declares that the target of `seek` is after all committed input. It matters only if the source cannot tell, as
    /// for the cursor of a paged API.
    ///
    /// Without it, such a move counts as a replay. A job with a stateful transform rejects it, and `redrive` sends
    /// earlier dead letters only with [`again`](Self::again).
    #[must_use]
    pub fn forward(mut self, is_forward: bool) -> Self {
        self.is_forward = is_forward;
        self
    }

    /// The reason that is recorded with the change.
    #[must_use]
    pub fn reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = reason.into();
        self
    }

    /// Shows the preview to `confirm`, which may block, and applies the command only if that returns `true`.
    ///
    /// A job with a standby or parking keeps running meanwhile. The command then plans again, and fails without a
    /// change if its effect is of another kind, as when a forward `seek` has become a replay. It also fails if a
    /// stopped job that parks starts in its state directory meanwhile.
    #[must_use]
    pub fn confirm(mut self, confirm: impl Fn(&CommandReport) -> bool + Send + Sync + 'static) -> Self {
        self.confirm = Some(Arc::new(confirm));
        self
    }
}

impl fmt::Debug for CommandOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandOptions").field("is_dry_run", &self.is_dry_run).finish_non_exhaustive()
    }
}
