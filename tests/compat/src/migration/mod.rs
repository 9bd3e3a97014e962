//! Migrates running jobs of 0.8.0 to the commit row, while their input grows.

mod job;
mod limiter;
mod trials;
mod way_back;

use std::{sync::Arc, time::Instant};

use futures_util::{StreamExt as _, stream};
use tempfile::TempDir;

use crate::{Backend, Programs, process::Coordinator, server::Server};

/// What an old release says when it meets a commit row.
pub(crate) const REFUSAL: &str = "the release that wrote it";
/// Most of a trial is waiting.
const TRIALS_AT_ONCE: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sink {
    /// `SqlSink` on PostgreSQL.
    Sqlx,
    /// `SqlSink` on MariaDB.
    MySql,
    /// `PostgresSink`.
    Tables,
}

/// The place of a job's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Destination,
    Directory,
    OldCoordinator,
    NewCoordinator,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trial {
    Kills,
    Frozen,
    Standbys,
    Commands,
    WayBack,
}

/// The programs and the servers, which all jobs share.
struct Site {
    old: Programs,
    new: Programs,
    postgres: Server,
    mariadb: Server,
    old_coordinator: Coordinator,
    new_coordinator: Coordinator,
    dir: TempDir,
}

#[derive(Clone)]
struct Setup {
    site: Arc<Site>,
    sink: Sink,
    place: Place,
}

impl Setup {
    fn server(&self) -> &Server {
        if self.sink == Sink::MySql { &self.site.mariadb } else { &self.site.postgres }
    }

    fn coordinator(&self) -> &Coordinator {
        if self.place == Place::NewCoordinator { &self.site.new_coordinator } else { &self.site.old_coordinator }
    }

    fn has_coordinator(&self) -> bool {
        matches!(self.place, Place::OldCoordinator | Place::NewCoordinator)
    }

    fn has(&self, trial: Trial) -> bool {
        match trial {
            // The job sends the same requests to both coordinators.
            Trial::Kills => self.place != Place::NewCoordinator,
            Trial::Standbys => self.place != Place::Directory,
            Trial::Frozen | Trial::Commands | Trial::WayBack => true,
        }
    }

    async fn run(self, trial: Trial) -> usize {
        match trial {
            Trial::Kills => trials::kill_at_each_step(&self).await,
            Trial::Frozen => trials::wake_old_owners(&self).await,
            Trial::Standbys => trials::mix_standbys(&self).await,
            Trial::Commands => trials::run_old_commands(&self).await,
            Trial::WayBack => way_back::follow_the_notes(&self).await,
        }
    }
}

/// Runs each trial with each sink and each place of state, and returns the names of those that failed. `words` selects
/// the trials whose names have all of them, as in `tables directory kills`.
pub async fn migrate(old: &Programs, new: &Programs, words: &[String]) -> Vec<String> {
    let dir = TempDir::new().unwrap();
    let site = Arc::new(Site {
        old: old.clone(),
        new: new.clone(),
        postgres: Server::start(Backend::Postgres).await,
        mariadb: Server::start(Backend::MariaDb).await,
        old_coordinator: Coordinator::start(&old.ratifyd, &dir.path().join("old"), &[]).await,
        new_coordinator: Coordinator::start(&new.ratifyd, &dir.path().join("new"), &[]).await,
        dir,
    });
    let mut selected = Vec::new();
    for trial in [Trial::Commands, Trial::WayBack, Trial::Standbys, Trial::Frozen, Trial::Kills] {
        for place in [Place::Destination, Place::Directory, Place::OldCoordinator, Place::NewCoordinator] {
            for sink in [Sink::Sqlx, Sink::MySql, Sink::Tables] {
                let setup = Setup { site: site.clone(), sink, place };
                let name = format!("{sink:?} {place:?} {trial:?}").to_lowercase();
                if setup.has(trial) && words.iter().all(|word| name.contains(word)) {
                    selected.push(report(name, setup, trial));
                }
            }
        }
    }
    assert!(!selected.is_empty(), "no trial has the words {words:?}");
    let failures = stream::iter(selected).buffer_unordered(TRIALS_AT_ONCE);
    failures.filter_map(async |failure| failure).collect().await
}

/// Returns the name if the trial fails.
async fn report(name: String, setup: Setup, trial: Trial) -> Option<String> {
    let started = Instant::now();
    let Ok(jobs) = tokio::spawn(setup.run(trial)).await else {
        eprintln!("{name}: FAILED");
        return Some(name);
    };
    println!("{name}: {jobs} jobs finished exactly once in {:.0?}", started.elapsed());
    None
}
