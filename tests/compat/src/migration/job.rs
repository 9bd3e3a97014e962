//! A job whose input keeps growing, and the copies that run it.

use std::{
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use ratified_tests::poll;
use tokio::task::JoinHandle;

use super::{Place, REFUSAL, Setup};
use crate::{Programs, job::lines, process::Process};

/// With these two, most commits have a dead letter and some have none.
const LINES_PER_APPEND: u64 = 5;
const BAD_EVERY: u64 = 7;
const APPEND_INTERVAL: Duration = Duration::from_millis(20);

/// It has its own input and tables, and shares the control tables with the others.
pub(super) struct LiveJob {
    setup: Setup,
    pub(super) name: String,
    pub(super) dir: PathBuf,
    /// The URLs for all copies. With another address of its destination, a copy would make another first commit.
    pub(super) server: String,
    pub(super) coordinator: String,
    traffic: JoinHandle<()>,
}

impl LiveJob {
    pub(super) fn create(setup: &Setup) -> Self {
        static JOBS: AtomicU32 = AtomicU32::new(0);
        let name = format!("job{:04}", JOBS.fetch_add(1, Ordering::Relaxed));
        let dir = setup.site.dir.path().join(&name);
        fs::create_dir(&dir).unwrap();
        setup.server().sql(&format!("CREATE TABLE {name} (id serial PRIMARY KEY, n bigint NOT NULL)"));
        setup.server().create_letter_table(&format!("{name}_letters"));
        let traffic = tokio::spawn(keep_appending(File::create(dir.join("input.txt")).unwrap()));
        let server = setup.server().address();
        let coordinator = setup.coordinator().url.clone();
        Self { setup: setup.clone(), name, dir, server, coordinator, traffic }
    }

    /// A copy of 0.8.0 that follows the input.
    pub(super) fn old(&self) -> Command {
        self.copy(&self.setup.site.old)
    }

    /// A copy of the current code that follows the input.
    pub(super) fn current(&self) -> Command {
        self.copy(&self.setup.site.new)
    }

    fn copy(&self, programs: &Programs) -> Command {
        let state = match self.setup.place {
            Place::Destination => "destination",
            Place::Directory => "directory",
            Place::OldCoordinator | Place::NewCoordinator => "coordinator",
        };
        let mut command = Command::new(&programs.job);
        command.arg(format!("named-live-{:?}", self.setup.sink).to_lowercase()).arg(&self.name).current_dir(&self.dir);
        command.env("SERVER", &self.server).env("COORDINATOR", &self.coordinator);
        command.env("STATE", state).env("FOLLOW", "1");
        command
    }

    /// Lets 0.8.0 commit, and returns the copy of the current code that has replaced it.
    pub(super) async fn migrate(&self) -> Process {
        let old = self.start_old_owner().await;
        let new = start_committing(&mut self.current()).await;
        if let Some(mut old) = old {
            assert!(!old.wait().await.success(), "the old owner has not noticed its successor");
        }
        new
    }

    /// Lets 0.8.0 commit. A state directory has one user at a time, so a copy that has one is killed.
    pub(super) async fn start_old_owner(&self) -> Option<Process> {
        let old = start_committing(&mut self.old()).await;
        (self.setup.place != Place::Directory).then_some(old)
    }

    /// Ends the traffic, runs `copy` to the end of the input, and checks each row and dead letter.
    pub(super) async fn finish(mut self, mut copy: Command) {
        self.traffic.abort();
        assert!((&mut self.traffic).await.unwrap_err().is_cancelled());
        Process::start(copy.env_remove("FOLLOW")).succeeds().await;
        let input = lines(&fs::read_to_string(self.dir.join("input.txt")).unwrap());
        let (letters, rows): (Vec<_>, Vec<_>) = input.into_iter().partition(|line| line.starts_with("bad"));
        let name = &self.name;
        let read = |query: String| lines(&self.setup.server().sql(&query));
        assert_eq!(read(format!("SELECT n FROM {name} ORDER BY id")), rows, "the rows of {name}");
        assert_eq!(read(format!("SELECT content FROM {name}_letters ORDER BY id")), letters, "the letters of {name}");
    }
}

impl Drop for LiveJob {
    fn drop(&mut self) {
        self.traffic.abort();
    }
}

async fn keep_appending(mut input: File) {
    let line = |n: u64| if n.is_multiple_of(BAD_EVERY) { format!("bad {n}\n") } else { format!("{n}\n") };
    for first in (1..).step_by(LINES_PER_APPEND as usize) {
        input.write_all((first..first + LINES_PER_APPEND).map(line).collect::<String>().as_bytes()).unwrap();
        tokio::time::sleep(APPEND_INTERVAL).await;
    }
}

/// The number of transactions that a copy has committed in the destination.
pub(super) fn commits(copy: &Process) -> usize {
    copy.log().matches("compat-job has committed").count()
}

pub(super) async fn start_committing(command: &mut Command) -> Process {
    let mut copy = Process::start(command);
    keeps_committing(&mut copy).await;
    copy
}

/// The second commit has begun after this call. In a new copy, it is also the first narrow one.
pub(super) async fn keeps_committing(copy: &mut Process) {
    let target = commits(copy) + 2;
    poll::until_some("a copy to commit", || {
        copy.assert_running();
        (commits(copy) >= target).then_some(())
    })
    .await;
}

/// Requires that an old copy exits without a further commit, and names the cause.
pub(super) async fn refuses(old: &mut Process, commits_before: usize) {
    poll::until_some("an old copy to stop", || {
        let has_exited = old.has_exited();
        assert_eq!(commits(old), commits_before, "an old copy has committed after the migration");
        has_exited.then_some(())
    })
    .await;
    assert_eq!(old.wait().await.code(), Some(1));
    assert!(old.log().contains(REFUSAL), "an old copy has stopped for another reason");
}
