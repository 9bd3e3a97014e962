//! The cases, kill points and commands of release e223ad2 and later.

mod cases;
mod kill;

use std::env;

use ratified::{
    TwoPhaseSink,
    job::{Command, CommandOptions, JobBuilder, JobSource, SeekTarget},
};

pub(super) use self::{cases::run, kill::observer};

/// Runs the job, or the command that `COMMAND` names.
pub(super) async fn launch<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) {
    let job = job.coordinator_api(kill::coordinator());
    let Ok(command) = env::var("COMMAND") else { return drop(job.run().await.unwrap()) };
    let command = match command.split(' ').collect::<Vec<_>>()[..] {
        ["recover"] => Command::Seek(SeekTarget::Destination),
        ["redrive", path] => Command::Redrive(path.into()),
        ["reset"] => Command::Reset,
        _ => panic!("unknown COMMAND {command}"),
    };
    // A fixture's claims name a process on another host.
    let report = job.execute(command, CommandOptions::default().force(true).reason("fixture")).await.unwrap();
    assert_eq!(report.undelivered, 0, "{report}");
}
