//! Runs a job, or one of its commands, from the command line.

use std::{
    io::{IsTerminal as _, Write as _, stderr, stdin, stdout},
    process::ExitCode,
    sync::{Arc, LazyLock, Mutex, PoisonError},
};

use clap::Parser as _;
use futures_util::future::BoxFuture;

use super::{jobs::run_together, named::DynJob};
use crate::{
    connector::TwoPhaseSink,
    job::{
        ClientStatus, JobBuilder, JobSource, Jobs, RunError,
        commands::{
            Command, CommandOptions, CommandReport,
            cli::{ChangeFlags, CommandLine, JobCommand},
            recipients::Recipients,
        },
        definition::settings::Usage,
    },
};

/// The jobs of this process that have commands. If there are several, errors name the job in their commands.
static IN_PROCESS: Recipients = Recipients::new();

impl<J: JobSource, S: TwoPhaseSink> JobBuilder<J, S> {
    /// Runs the job or one of its [commands](JobCommand), as the process's arguments say, and prints the result. A run
    /// shows its progress on a terminal. Return the [exit code](RunError::exit_code) from `main`.
    ///
    /// Needs the feature `cli`.
    ///
    /// For several jobs in one program, use [`Jobs::run_cli`]. This call does not know the others, so it cannot reject
    /// a mistyped `--job`.
    pub async fn run_cli(self) -> ExitCode {
        run_cli(self.with_commands().job).await
    }

    /// Like [`run_cli`](Self::run_cli), for a program with arguments of its own. Add
    /// `#[command(subcommand)] command: Option<JobCommand>` to them, and pass that field here.
    ///
    /// Needs the feature `cli`.
    pub async fn run_command(self, command: Option<JobCommand>) -> ExitCode {
        run_command(self.with_commands().job, command).await
    }
}

impl Jobs {
    /// Runs the jobs or a [command](JobCommand), as the process's arguments say, and prints the result.
    ///
    /// Needs the feature `cli`.
    ///
    /// `--job NAME` selects one job. Without it, `run` and `status` apply to all, and any other command needs a list of
    /// one. A missing or unknown name gives exit code 2 before any job is touched.
    pub async fn run_cli(self) -> ExitCode {
        let CommandLine { job, command } = CommandLine::parse();
        self.dispatch(command, job).await.unwrap_or_else(|error| exit(Err(error)))
    }

    /// Like [`run_cli`](Self::run_cli), for a program with arguments of its own. See [`JobBuilder::run_command`].
    ///
    /// Needs the feature `cli`.
    pub async fn run_command(self, command: Option<JobCommand>) -> ExitCode {
        self.dispatch(command, None).await.unwrap_or_else(|error| exit(Err(error)))
    }

    async fn dispatch(self, command: Option<JobCommand>, selected: Option<String>) -> Result<ExitCode, RunError> {
        let mut jobs = self.named()?;
        let names = Vec::from_iter(jobs.iter().map(|(name, _)| name.as_str())).join(", ");
        let are_several = jobs.len() > 1;
        let flags = command.as_ref().and_then(JobCommand::flags); // Only a command that changes a job has flags.
        if let Some(selected) = selected.or_else(|| flags?.job.clone()) {
            jobs.retain(|(name, _)| name.as_str() == selected);
            if jobs.is_empty() {
                return Ok(misuse(&format!("there is no job {selected:?}; give --job one of: {names}")));
            }
        } else if are_several && flags.is_some() {
            return Ok(misuse(&format!("this command changes one job; add --job with one of: {names}")));
        }
        for (name, job) in &mut jobs {
            job.process.has_commands = true;
            job.settings.usage.job = are_several.then(|| name.clone());
        }
        if jobs.len() > 1 && matches!(command, None | Some(JobCommand::Run)) {
            run_together(jobs).await?.iter().for_each(|summary| print(&format!("{summary}\n")));
            return Ok(ExitCode::SUCCESS);
        }
        let mut code = ExitCode::SUCCESS;
        for (name, job) in jobs {
            if let Err(error) = execute(job, command.clone()).await {
                code = exit(Err(error.of_job(&name)));
            }
        }
        Ok(code)
    }
}

fn misuse(message: &str) -> ExitCode {
    let _ = writeln!(stderr(), "error: {message}");
    ExitCode::from(2)
}

fn run_cli(job: DynJob) -> BoxFuture<'static, ExitCode> {
    // All jobs get clones of one command, which share its recipients.
    static PARSED: LazyLock<CommandLine> = LazyLock::new(CommandLine::parse);
    let CommandLine { job: addressee, command } = PARSED.clone();
    Box::pin(dispatch(job, command, addressee))
}

fn run_command(job: DynJob, command: Option<JobCommand>) -> BoxFuture<'static, ExitCode> {
    Box::pin(dispatch(job, command, None))
}

async fn dispatch(job: DynJob, command: Option<JobCommand>, addressee: Option<String>) -> ExitCode {
    let Some(name) = job.name() else { return exit(execute(job, command).await) };
    IN_PROCESS.add(&name);
    let flags = command.as_ref().and_then(JobCommand::flags);
    match (addressee.as_ref().or_else(|| flags?.job.as_ref()), flags) {
        (Some(addressee), _) if addressee != name.as_str() => {
            print(&format!("{name}: left alone, because --job names {addressee:?}\n"));
            return ExitCode::SUCCESS;
        }
        (None, Some(flags)) => {
            if let Err(why) = flags.recipients.claim(&name).await {
                return exit(Err(RunError::setup(why))); // Without `--job`, the command has reached several jobs.
            }
        }
        _ => {}
    }
    let result = execute(job, command).await;
    let job = Some(name).filter(|_| IN_PROCESS.are_several());
    exit(result.map_err(|error| error.with_usage(&Usage { has_commands: true, job, state_dir: None })))
}

async fn execute(mut job: DynJob, command: Option<JobCommand>) -> Result<(), RunError> {
    let sends_again = matches!(command, Some(JobCommand::Redrive { again: true, .. }));
    let (command, flags) = match command.unwrap_or(JobCommand::Run) {
        JobCommand::Run => {
            job.settings.shows_progress = true;
            return job.run().await.map(|summary| print(&format!("{summary}\n")));
        }
        JobCommand::Status => (Command::Status, ChangeFlags::default()),
        JobCommand::Seek { to, flags } => (Command::Seek(to), flags),
        JobCommand::Skip(flags) => (Command::Skip, flags),
        JobCommand::Redrive { file, flags, .. } => (Command::Redrive(file), flags),
        JobCommand::Accept(flags) => (Command::Accept, flags),
        JobCommand::Reset(flags) => (Command::Reset, flags),
        JobCommand::Pause(flags) => (Command::Pause, flags),
        JobCommand::Resume(flags) => (Command::Resume, flags),
    };
    let is_status = command == Command::Status;
    let mut options = CommandOptions::default()
        .dry_run(flags.dry_run)
        .force(flags.force)
        .again(sends_again)
        .overwrite(flags.overwrite)
        .forward(flags.forward)
        .reason(flags.reason.unwrap_or_default());
    options.is_unattended = flags.yes;
    let last_prompt = Arc::new(Mutex::new(None));
    let prompt_slot = last_prompt.clone();
    let show = report_printer(&job);
    let show_preview = show.clone();
    let options = options.confirm(move |preview| {
        show_preview(&CommandReport { notes: Vec::new(), ..preview.clone() });
        let is_confirmed = flags.yes || prompt_user();
        *prompt_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some((preview.changes.clone(), is_confirmed));
        is_confirmed
    });
    let mut report = job.execute(command, options).await?;
    let last_prompt = last_prompt.lock().unwrap_or_else(PoisonError::into_inner).take();
    let (shown, is_confirmed) = last_prompt.unwrap_or((Vec::new(), true));
    // A running job can have changed the numbers since the preview.
    report.changes.retain(|change| !shown.contains(change));
    show(&report);
    match report.undelivered {
        _ if !is_confirmed => Err(RunError::setup("nothing was changed; confirm with y, or add --yes")),
        0 if is_status => Ok(()),
        0 => {
            print(if report.is_applied { "done\n" } else { "nothing was changed\n" });
            Ok(())
        }
        1 => Err(RunError::setup("1 dead letter was not delivered; the line above says why")),
        count => Err(RunError::setup(format!("{count} dead letters were not delivered; the lines above say why"))),
    }
}

/// Prints reports. If the program has several jobs, a report that calls for a command says how to select this one.
fn report_printer(job: &DynJob) -> impl Fn(&CommandReport) + Clone + use<> {
    let name = job.name();
    let is_listed = job.settings.usage.job.is_some();
    move |report| {
        print(&report.to_string());
        // Another job's `run_cli` may have started since this one.
        if let Some(name) = &name
            && (is_listed || IN_PROCESS.are_several())
            && report.clients.iter().any(ClientStatus::needs_operator)
        {
            print(&format!("  {:<12} add --job {name}\n", "commands"));
        }
    }
}

fn prompt_user() -> bool {
    let mut answer = String::new();
    stdin().is_terminal()
        && write!(stderr(), "Apply this? [y/N] ").is_ok()
        && stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// A closed pipe must not end a command halfway.
fn print(text: &str) {
    let _ = stdout().write_all(text.as_bytes());
}

fn exit(result: Result<(), RunError>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    let _ = writeln!(stderr(), "error: {error}");
    error.exit_code()
}
