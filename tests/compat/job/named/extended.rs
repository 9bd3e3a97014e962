//! The cases, kill points and commands of release e223ad2 and later.

mod cases;
mod kill;
mod since_f88eb99;

use std::env;

use ratified::{
    TwoPhaseSink,
    job::{Command, CommandOptions, JobBuilder, JobSource, SeekTarget},
};

pub(super) use self::{cases::run, kill::observer};
use super::is_diskless;
use crate::name;

/// Runs the job, or the command that `COMMAND` names.
pub(super) async fn launch<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) {
    let job = if is_diskless() {
        since_f88eb99::without_disk(job)
    } else if name().starts_with("named-statedir-") {
        job
    } else {
        job.coordinator_api(kill::coordinator())
    };
    let Ok(command) = env::var("COMMAND") else { return drop(job.with_commands().run().await.unwrap()) };
    let command = match command.split(' ').collect::<Vec<_>>()[..] {
        ["recover"] => Command::Seek(SeekTarget::Destination),
        ["redrive", path] => Command::Redrive(path.into()),
        ["rewind"] => Command::Seek(SeekTarget::Start),
        ["accept"] => Command::Accept,
        ["reset"] => Command::Reset,
        _ => panic!("unknown COMMAND {command}"),
    };
    // A fixture's claims name a process on another host.
    let report = job.execute(command, CommandOptions::default().force(true).reason("fixture")).await.unwrap();
    assert_eq!(report.undelivered, 0, "{report}");
}
