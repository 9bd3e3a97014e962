//! Runs the jobs of a command line, one after the other.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Result, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use ratified::{
    TwoPhaseSink,
    job::{FileSource, JobBuilder, JobCommand, JobSource},
    prelude::*,
};

use crate::{
    Args,
    destination::Destination,
    input::{Load, Scope, with_flags},
    kinds::Kind,
    plan::is_url,
    report,
};

const IS_JSON: &str = "_state/is-json";
const LAST_GLOB: &str = "_state/glob";

#[derive(Clone, Copy)]
pub(crate) struct Run<'a> {
    pub(crate) args: &'a Args,
    pub(crate) destination: &'a Destination,
}

/// An exit code, and the number of rows that were written.
pub(crate) type Outcome = (ExitCode, u64);

impl Run<'_> {
    /// Runs the loads in order, and stops at the first that fails.
    pub(crate) async fn all(
        self,
        loads: Vec<Load>,
        run: impl AsyncFn(Self, &Load) -> Result<Outcome>,
    ) -> Result<ExitCode> {
        for load in &loads {
            let is_readable = cfg!(feature = "parquet") || load.kind != Some(Kind::Parquet);
            ensure!(is_readable, "Parquet input needs a build with `--features parquet`");
            let has_filename = load.kind == Some(Kind::Parquet) && self.args.input.filename_column.is_some();
            ensure!(!has_filename, "--filename-column applies to CSV and JSON; load the Parquet files without it");
        }
        for load in &loads {
            let (code, _) = run(self, load).await?;
            if code != ExitCode::SUCCESS {
                return Ok(code);
            }
        }
        if self.is_load() {
            report(&format!("output: {}", self.destination.path.display()));
        }
        Ok(ExitCode::SUCCESS)
    }

    fn is_load(self) -> bool {
        self.args.command.as_ref().is_none_or(|command| matches!(command, JobCommand::Run))
    }

    /// Returns whether text input is JSON.
    ///
    /// For empty input, it returns the result that an earlier run has stored. A log is empty just after its rotation,
    /// while the rotated file may still have unread records.
    pub(crate) async fn is_json(self, load: &Load) -> Result<bool> {
        let Load { path, .. } = load;
        let out = self.destination;
        let found = self.args.input.is_json(load).await?;
        let was_json = out.read(IS_JSON).await?.is_some();
        // A glob may match nothing only if it has matched before. Otherwise it is probably mistyped.
        let glob = path.as_os_str().as_encoded_bytes();
        let last_glob = out.read(LAST_GLOB).await?;
        let has_matched = last_glob.as_ref().map_or_else(|| out.path.join("_state").exists(), |last| last == glob);
        let has_other_files = matches!(&load.scope, Scope::Directory { excluded, .. } if !excluded.is_empty());
        // A bucket glob's format comes from its extension, so `found` does not prove that any object matches.
        let is_glob = self.is_load() && matches!(load.scope, Scope::Directory { .. });
        let is_first_glob = is_glob && is_url(path) && load.kind.is_some() && last_glob.is_none() && !has_matched;
        let has_match = found.is_some() && !(is_first_glob && self.args.input.list(path)?.is_empty());
        ensure!(
            has_match || path.exists() || has_matched || has_other_files,
            "no file with content matches {}; check the glob",
            path.display()
        );
        if found == Some(true) && !was_json {
            out.write(IS_JSON, b"").await?;
        }
        if found.is_some() && !path.exists() && last_glob.is_none_or(|last| last != glob) {
            out.write(LAST_GLOB, glob).await?;
        }
        Ok(found.unwrap_or(was_json))
    }

    /// Returns the directory for the source's index of loaded files, or `None` if the state is kept in the destination.
    /// Such a job also records its commits in that directory, so a restore of the output must not roll it back.
    fn index_dir(self) -> Option<PathBuf> {
        self.destination.has_state_dir.then(|| self.destination.path.join("_state/files"))
    }

    pub(crate) async fn text<T: Send + 'static>(
        self,
        load: &Load,
        files: FileSource<T>,
        sink: impl TwoPhaseSink<Record = T>,
    ) -> Result<Outcome> {
        if load.scope == Scope::File {
            return self.job(load, Job::named(&load.job).source(files).sink(sink)).await;
        }
        let directory =
            self.index_dir().into_iter().fold(self.args.input.directory(load, files), DirectorySource::index_dir);
        self.job(load, Job::named(&load.job).source(directory).sink(sink)).await
    }

    #[cfg(feature = "parquet")]
    pub(crate) fn parquet_files(self, load: &Load) -> ParquetSource {
        self.index_dir().into_iter().fold(self.args.input.parquet(load), ParquetSource::index_dir)
    }

    pub(crate) async fn job(self, load: &Load, job: JobBuilder<impl JobSource, impl TwoPhaseSink>) -> Result<Outcome> {
        let args = self.args;
        let bar =
            ProgressBar::new(1000).with_style(ProgressStyle::with_template("{wide_bar} {percent}% {msg}, {eta} left")?);
        let shown = bar.clone();
        let mut next_line = 1;
        let is_slow = args.parquet || is_url(&self.destination.path);
        let job = self
            .destination
            .complete(job)?
            .dead_letter_budget(if args.no_reject_limit {
                DeadLetterBudget::unlimited()
            } else {
                DeadLetterBudget::default()
            })
            // `Owners` assigns the inputs, so an additional job is always new, and never an existing job under another
            // name.
            .first_start(!["ingest", "ingest-parquet"].contains(&load.job.as_str()))
            .checkpoint_interval(Duration::from_secs(if is_slow { 10 } else { 1 }))
            .on_progress(move |progress| {
                shown.set_message(format!("{} records", progress.rows_in));
                shown.set_position((progress.fraction().unwrap_or(0.0) * 1000.0) as u64);
                if shown.is_hidden() && progress.elapsed.as_secs() >= next_line {
                    eprintln!("{}% {}", shown.position() / 10, ratified::author::escaped(shown.message()));
                    next_line = progress.elapsed.as_secs() + 5;
                }
            });
        if !self.is_load() {
            return Ok((job.run_command(args.command.clone()).await, 0));
        }
        let summary = job.with_commands().run().await;
        bar.finish_and_clear();
        let summary = summary?;
        report(&with_flags(&summary.to_string()));
        if summary.dead_letters > 0 {
            let rejected = self.destination.path.join("_rejected");
            report(&format!("unreadable records, with line numbers and reasons: {}", rejected.display()));
        }
        Ok((ExitCode::SUCCESS, summary.records_out))
    }
}
