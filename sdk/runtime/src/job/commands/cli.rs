//! The commands as a command line.

use std::{path::PathBuf, sync::Arc};

use clap::{Args, Parser, Subcommand};

use super::{SeekTarget, recipients::Recipients};

/// A job's subcommands, for a program that parses its own arguments with clap. See
/// [`run_command`](crate::job::JobBuilder::run_command).
///
/// Needs the feature `cli`.
#[derive(Debug, Clone, Subcommand)]
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub enum JobCommand {
    /// Run the job (the default)
    Run,
    /// Show the position, lag, last commit, owner and destination
    Status,
    /// Move the position, to replay or to skip input
    #[command(mut_arg("forward", |arg| arg.hide(false)))]
    Seek {
        /// start, end, initial (where the program says), destination (its last commit), next (a new file), an RFC 3339
        /// time, or a position such as a line number
        #[arg(long, value_name = "TARGET", value_parser = parse_target)]
        to: SeekTarget,
        /// How the change is confirmed.
        #[command(flatten)]
        flags: ChangeFlags,
    },
    /// Make the input that stopped the job a dead letter, or set a bad file aside
    Skip(ChangeFlags),
    /// Send dead letters, possibly edited, through the transform to the sink, each once
    #[command(mut_arg("overwrite", |arg| arg.hide(false)))]
    Redrive {
        /// A JSON Lines file of dead letters, or a directory of such files
        file: PathBuf,
        /// Also send letters whose rows a replay or an earlier redrive may have written
        #[arg(long)]
        again: bool,
        /// How the change is confirmed.
        #[command(flatten)]
        flags: ChangeFlags,
    },
    /// Continue despite the loss, the edit or the new name that stopped the job
    Accept(ChangeFlags),
    /// Remove the job's position, state, claims, markers and slots, but not its output
    Reset(ChangeFlags),
    /// Stop all copies from committing, and keep their processes up
    Pause(ChangeFlags),
    /// End a pause, or make a parked job try again now
    Resume(ChangeFlags),
}

/// The options of a [`JobCommand`] that changes something.
///
/// Needs the feature `cli`.
#[derive(Debug, Clone, Default, Args)]
#[command(about = None, long_about = None)]
pub struct ChangeFlags {
    /// Only show what would change
    #[arg(long)]
    pub(in crate::job) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(in crate::job) yes: bool,
    /// Why you do this; `status` shows it
    #[arg(long, value_name = "TEXT")]
    pub(in crate::job) reason: Option<String>,
    /// Override the claim of a crashed process on another host
    #[arg(long)]
    pub(in crate::job) force: bool,
    /// The job that the command is for, if the program runs several
    #[arg(long, value_name = "NAME")]
    pub(in crate::job) job: Option<String>,
    #[arg(skip)]
    pub(in crate::job) recipients: Arc<Recipients>,
    /// Send the letters although they may replace newer rows
    #[arg(long, hide = true)]
    pub(in crate::job) overwrite: bool,
    /// Declare that a cursor is after all committed input, which the job cannot check
    #[arg(long, hide = true)]
    pub(in crate::job) forward: bool,
}

/// Runs an exactly-once job, or inspects or repairs it.
#[derive(Clone, Parser)]
pub(in crate::job) struct CommandLine {
    /// The job that the command is for, if the program runs several
    #[arg(long, value_name = "NAME", global = true)]
    pub(in crate::job) job: Option<String>,
    #[command(subcommand)]
    pub(in crate::job) command: Option<JobCommand>,
}

fn parse_target(text: &str) -> Result<SeekTarget, String> {
    let is_date = text
        .bytes()
        .zip(b"0000-00-".iter().copied())
        .filter(|(byte, like)| *byte == *like || (*like == b'0' && byte.is_ascii_digit()))
        .count()
        == 8;
    Ok(match text {
        "start" => SeekTarget::Start,
        "end" => SeekTarget::End,
        "destination" => SeekTarget::Destination,
        "next" => SeekTarget::Next,
        "initial" => SeekTarget::Initial,
        _ if is_date => match chrono::DateTime::parse_from_rfc3339(text) {
            Ok(time) => SeekTarget::Time(time.into()),
            Err(error) => return Err(format!("{error}; write a time with its zone, such as 2026-03-01T00:00:00Z")),
        },
        _ => SeekTarget::At(text.to_owned()),
    })
}

impl JobCommand {
    pub(in crate::job) fn flags(&self) -> Option<&ChangeFlags> {
        match self {
            Self::Run | Self::Status => None,
            Self::Seek { flags, .. } | Self::Redrive { flags, .. } => Some(flags),
            Self::Skip(flags) | Self::Accept(flags) | Self::Reset(flags) | Self::Pause(flags) | Self::Resume(flags) => {
                Some(flags)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn only_redrive_shows_the_flag_to_overwrite() {
        let help = |command| CommandLine::try_parse_from(["job", command, "--help"]).err().unwrap().to_string();
        assert_eq!(["redrive", "skip"].map(|command| help(command).contains("--overwrite")), [true, false]);
    }

    #[test]
    fn a_target_that_starts_like_a_date_must_be_a_time_with_its_zone() {
        assert_eq!(
            parse_target("1970-01-01T02:00:05+02:00"),
            Ok(SeekTarget::Time(UNIX_EPOCH + Duration::from_secs(5)))
        );
        assert!(["2026-03-01", "2026-03-01T00:00:00"].iter().all(|text| parse_target(text).is_err()));
        for text in ["20260301", "orders:0=12", "2026"] {
            assert_eq!(parse_target(text), Ok(SeekTarget::At(text.to_owned())));
        }
    }
}
