//! Runs a [`CrashTest`]: starts its job, kills it, restarts it, and repeats.
//!
//! A kill comes at a random time, or while the job is paused at a *kill point*, which is a named step of a commit. The
//! kills are spread over several passes. A [`Pass`] is one run of the job through its whole input.
//!
//! The loop itself is `scenario::run` in the crate `ratified-crash`. It calls back through the trait `Subject` to start
//! processes and to check the output. `PassRunner` implements that trait here.
//!
//! * `targets.rs`: what a test may kill, and when.
//! * `stats.rs`: counts the kills for the report.
//! * `progress.rs`: the progress bar.

mod progress;
mod stats;
mod targets;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use ratified_crash::{
    JobProcess,
    coordinator::CoordinatorProcess,
    plan::{Choices, PlannedFault, plan},
    scenario::{self, Subject, Trial},
};

use self::progress::Progress;
pub use self::{stats::KillStats, targets::KillTargets};
use crate::{CommonArgs, CrashTest, CrashTestError, Pass, Sabotage, other_error};

/// The most kills that are planned for one pass. A kill at a kill point needs a commit, so this must stay below the
/// number of commits in a pass.
pub const KILLS_PER_PASS: usize = 25;
/// The passes alternate between a coordinator in its own process and one that is embedded in the job. Both must occur.
const MIN_PASSES: usize = 2;

/// The options that all crash tests share.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The working directory. Each pass has a subdirectory.
    pub dir: PathBuf,
    /// The total number of kills.
    pub kills: usize,
    /// The seed of the kill schedule.
    pub seed: u64,
    /// A defect to plant in the sink, which proves that the test can fail.
    pub sabotage: Option<Sabotage>,
}

impl Plan {
    /// Injects all kills, and checks each pass.
    ///
    /// # Errors
    /// See [`CrashTestError`].
    pub fn run(&self, test: &mut dyn CrashTest) -> Result<KillStats, CrashTestError> {
        let start = Instant::now();
        let targets = test.kill_targets();
        // Draw the schedule from the random seed. Each entry says which processes to kill, and when.
        let faults = targets.possible_faults();
        // A kill at a random time comes after a delay of at most `longest`. `origin: None` counts that delay from the
        // start of the job's process instead of from a kill point, so that kills also hit the job's recovery.
        let choices = Choices { points: targets.points, faults: &faults, origin: None, longest: targets.longest_delay };
        let schedule = plan(self.seed, self.kills, choices);
        let mut runner = PassRunner::new(self, test, self.kills)?;
        let min_passes = self.kills.div_ceil(KILLS_PER_PASS).max(MIN_PASSES);
        // Run the kill loop.
        scenario::run(&mut runner, &schedule, min_passes)?;
        runner.progress.finish();
        runner.stats.finish(&runner.trial, start.elapsed());
        Ok(runner.stats)
    }

    /// Runs the job once in this directory, without a kill.
    ///
    /// # Errors
    /// See [`CrashTestError`].
    pub fn run_uninterrupted(&self, test: &mut dyn CrashTest, dir: &Path) -> Result<(), CrashTestError> {
        let mut runner = PassRunner::new(self, test, 0)?;
        runner.begin(Pass { number: 0, dir: dir.to_owned() })?;
        // Start the job, and let it run to the end of its input.
        scenario::finish(&mut runner)
    }
}

/// Adapts a [`CrashTest`] to the kill loop: starts the processes of each pass, and counts the kills.
struct PassRunner<'a> {
    plan: &'a Plan,
    test: &'a mut dyn CrashTest,
    /// This executable, which is also the job and the coordinator.
    program: PathBuf,
    pass: Pass,
    /// The kill loop's state, which includes the job's current process.
    trial: Trial,
    /// `None` while the coordinator is embedded in the job.
    coordinator: Option<CoordinatorProcess>,
    stats: KillStats,
    progress: Progress,
}

impl<'a> PassRunner<'a> {
    fn new(plan: &'a Plan, test: &'a mut dyn CrashTest, kills: usize) -> Result<Self, CrashTestError> {
        Ok(Self {
            plan,
            stats: KillStats::new(&test.kill_targets()),
            test,
            program: env::current_exe().map_err(other_error)?,
            pass: Pass::default(),
            trial: Trial::default(),
            coordinator: None,
            progress: Progress::new(kills),
        })
    }

    /// Creates the pass's directory, starts its coordinator process if it has one, and lets the test create the output.
    fn begin(&mut self, pass: Pass) -> Result<(), CrashTestError> {
        fs::create_dir_all(&pass.dir).map_err(CrashTestError::for_file(&pass.dir))?;
        if !pass.has_embedded_coordinator() {
            self.coordinator = Some(CoordinatorProcess::start(&self.program, &pass.dir)?);
        }
        self.pass = pass;
        self.test.begin_pass(&self.pass)
    }
}

/// The callbacks of the kill loop. The loop calls a pass a "round".
impl Subject for PassRunner<'_> {
    fn trial(&mut self) -> &mut Trial {
        &mut self.trial
    }

    /// Starts the job's process. With `hold = Some((point, n))`, the job pauses when it reaches that kill point for the
    /// nth time, so that the loop can kill it there.
    fn start_job(&mut self, hold: Option<(&str, u32)>) -> Result<JobProcess, CrashTestError> {
        let common = CommonArgs {
            data_dir: self.pass.dir.join("data"),
            coordinator: self.coordinator.as_ref().map(|coordinator| format!("http://{}", coordinator.address())),
            sabotage: self.plan.sabotage,
        };
        let mut command = Command::new(&self.program);
        command.arg("job");
        for (name, value) in common.into_job_options().into_iter().chain(self.test.job_options(&self.pass)?) {
            command.args([format!("--{name}"), value]);
        }
        let mut job = JobProcess::start(&mut command, &self.pass.dir.join("job.log"))?;
        if let Some((point, nth)) = hold {
            job.arm(point, nth);
        }
        Ok(job)
    }

    fn coordinator(&mut self) -> Option<&mut CoordinatorProcess> {
        self.coordinator.as_mut()
    }

    /// Kills and restarts an external server that the job uses, such as PostgreSQL. `server` is an index into
    /// `KillTargets::servers`.
    fn crash_server(&mut self, server: usize, release: &mut dyn FnMut()) -> Result<(), CrashTestError> {
        self.test.crash_server(server)?;
        // The job may be paused at a kill point. Let it continue.
        release();
        Ok(())
    }

    // The job may exit with an error when a server that it writes to is killed. The loop then restarts it.
    fn may_exit_with_server(&self) -> bool {
        true
    }

    /// Returns the flag that the loop suggests lowering if the passes have too few commits for the kills.
    fn checkpoint_setting(&self) -> &'static str {
        self.test.kill_targets().checkpoint_flag
    }

    fn begin_round(&mut self, number: usize) -> Result<(), CrashTestError> {
        let pass = Pass { number, dir: self.plan.dir.join(format!("pass-{number}")) };
        self.progress.begin_pass(&pass);
        self.begin(pass)
    }

    fn end_round(&mut self) -> Result<(), CrashTestError> {
        // Dropping the coordinator's process stops it.
        self.coordinator = None;
        self.stats.passes += 1;
        // `trial.ended` is the job's last process. If it reached the end of its input, it reported a one-line summary
        // before it exited.
        let summary = self.trial.ended.take().and_then(|mut job| job.summary.take());
        let summary = summary.ok_or_else(|| other_error("the job exited before the end of its input; see job.log"))?;
        self.test.check_pass(&self.pass, &summary)
    }

    /// Counts a kill. The kill loop calls this after each one.
    fn injected(&mut self, planned: &PlannedFault) {
        self.stats.record_kill(planned, &self.pass);
        self.progress.record_kill();
    }
}
