//! A command that waits for confirmation or for input does not block a healthy job.

use std::{
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};

use ratified::{
    Cause,
    job::{Command, CommandOptions, CommandReport, JobState, Page, RunError, SeekTarget},
    prelude::*,
    testkit::MemorySink,
};
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use crate::{
    standby::{SHORT, Service, services, until},
    support::site::{FileJob, POISON, Row, Running, Site},
};

/// A command that is waiting at its confirmation prompt.
pub(crate) struct Prompt {
    pub(crate) preview: String,
    confirmation: mpsc::Sender<bool>,
    previews: UnboundedReceiver<String>,
    command: JoinHandle<Result<CommandReport, RunError>>,
}

impl Prompt {
    pub(crate) async fn open(job: FileJob, command: Command) -> Self {
        let (confirmation, confirmations) = mpsc::channel();
        let confirmations = Mutex::new(confirmations);
        let (preview_sender, mut previews) = unbounded_channel();
        let options = CommandOptions::default().confirm(move |preview| {
            preview_sender.send(preview.to_string()).unwrap();
            confirmations.lock().unwrap().recv().unwrap_or(false)
        });
        let command = tokio::spawn(job.execute(command, options));
        let Some(preview) = previews.recv().await else { panic!("{:?}", command.await) };
        Self { preview, confirmation, previews, command }
    }

    pub(crate) async fn respond(mut self, is_confirmed: bool) -> Result<CommandReport, RunError> {
        self.confirmation.send(is_confirmed).unwrap();
        assert_eq!(self.previews.recv().await, None, "it asks only once");
        self.command.await.unwrap()
    }
}

async fn state_of(job: FileJob) -> String {
    let status = job.execute(Command::Status, CommandOptions::default()).await.unwrap().to_string();
    status.lines().nth(1).unwrap().strip_prefix("  state").unwrap().trim().to_owned()
}

impl Service {
    async fn prompt(&self, command: Command) -> Prompt {
        Prompt::open(self.replica("operator"), command).await
    }
}

#[tokio::test]
async fn an_open_prompt_does_not_disturb_the_owner() {
    for service in services().await {
        let replica = service.start("first").await;
        service.write_next().await;
        let before = service.status().await;
        for command in [Command::Seek(SeekTarget::Start), Command::Reset, Command::Pause] {
            let prompt = service.prompt(command).await;
            service.write_next().await;
            assert_eq!(state_of(service.replica("operator")).await, "running");
            assert!(!prompt.respond(false).await.unwrap().is_applied);
        }
        assert_eq!(service.status().await, before);

        // The job has committed since the preview, but the effect is still a replay.
        let prompt = service.prompt(Command::Seek(SeekTarget::Start)).await;
        service.write_next().await;
        service.site.consume();
        assert!(prompt.respond(true).await.unwrap().is_applied);
        service.site.until_rows(5).await;
        replica.stop().await.unwrap();
        assert_eq!(service.site.rows("out"), [0, 1, 2, 3, 4]);
        assert_eq!(state_of(service.replica("operator")).await, "not running");
    }
}

#[tokio::test]
async fn a_preview_works_beside_an_owner_with_a_state_directory() {
    let site = Site::new();
    let job = || {
        let source = CsvSource::<Row>::new(site.path("in.csv")).follow(true);
        let job = Job::named("load").source(source).map(|row| row.id).sink(FileSink::json(site.path("out")));
        job.state_dir(site.path("state")).park_on_error(true).stop_on_signals(false)
    };
    site.append(0..1);
    let running = Running::start(job());
    site.until_rows(1).await;
    let prompt = Prompt::open(job(), Command::Seek(SeekTarget::Start)).await;
    site.append(1..2);
    site.until_rows(2).await;
    assert!(!prompt.respond(false).await.unwrap().is_applied);
    running.stop().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1]);
}

#[tokio::test]
async fn an_open_prompt_does_not_keep_a_parking_job_from_starting_in_its_state_directory() {
    let site = Site::new();
    let job = || {
        let source = CsvSource::<Row>::new(site.path("in.csv")).follow(true);
        let job = Job::named("load").source(source).map(|row| row.id).sink(FileSink::json(site.path("out")));
        job.state_dir(site.path("state")).park_on_error(true).stop_on_signals(false)
    };
    site.append(0..1);
    let running = Running::start(job());
    site.until_rows(1).await;
    running.stop().await.unwrap();

    let prompt = Prompt::open(job(), Command::Seek(SeekTarget::Start)).await;
    site.append(1..2);
    let running = Running::start(job());
    site.until_rows(2).await;
    let error = prompt.respond(true).await.unwrap_err();
    assert!(error.to_string().contains("nothing was changed; run the command again"), "{error}");
    running.stop().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1]);
}

#[tokio::test]
async fn status_does_not_report_a_job_as_stopped_between_two_attempts() {
    let site = Site::new();
    let job = || {
        let source =
            PagedSource::new(|_: Option<u64>| async { Err::<Page<u64, u64>, _>(Cause::temporary("HTTP 503")) });
        let job = Job::named("feed").source(source).sink(FileSink::json(site.path("out")));
        job.state_dir(site.path("state")).stop_on_signals(false)
    };
    let status = async || job().execute(Command::Status, CommandOptions::default()).await.unwrap().to_string();
    assert!(status().await.contains("not running"));

    let failing = job();
    let stop = failing.stop_handle();
    fs::remove_file(site.path("state/url")).unwrap();
    let running = tokio::spawn(failing.run());
    until(async || site.path("state/url").exists()).await;
    until(async || {
        let status = status().await;
        assert!(!status.contains("not running"), "{status}");
        status.contains("starting or retrying") && status.contains("epoch")
    })
    .await;
    stop.stop();
    let _ = running.await.unwrap();
    assert!(status().await.contains("not running"));
}

#[tokio::test]
async fn a_forward_seek_that_has_become_a_replay_changes_nothing() {
    for service in services().await {
        let replica = service.start("first").await;
        service.write_next().await;
        service.replica("operator").execute(Command::Pause, CommandOptions::default()).await.unwrap();
        service.site.append(1..6);
        let prompt = service.prompt(Command::Seek(SeekTarget::At("4".to_owned()))).await;
        assert!(!prompt.preview.contains("second time"), "{}", prompt.preview);
        service.replica("colleague").execute(Command::Resume, CommandOptions::default()).await.unwrap();
        service.site.until_rows(6).await;

        let error = prompt.respond(true).await.unwrap_err().to_string();
        assert!(error.contains("nothing was changed") && error.contains("`pause`"), "{error}");
        service.write_next().await;
        replica.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_resume_does_not_end_a_pause_that_began_after_its_preview() {
    let [service, _] = services().await;
    let pause = |reason| service.replica("operator").execute(Command::Pause, CommandOptions::default().reason(reason));
    pause("first").await.unwrap();
    let prompt = service.prompt(Command::Resume).await;
    pause("a migration").await.unwrap();
    assert!(prompt.respond(true).await.unwrap_err().to_string().contains("nothing was changed"));
    assert!(state_of(service.replica("operator")).await.ends_with("a migration"));
}

#[tokio::test]
async fn a_redrive_sends_the_letters_of_its_preview() {
    let [service, _] = services().await;
    let replica = service.start("first").await;
    service.site.append(["x"]);
    service.write_next().await;
    until(async || !service.site.letters().is_empty()).await;
    let mut letter = service.site.letters().remove(0);
    letter.content = letter.content.replace('x', "2");
    let file = service.site.path("letters.jsonl");
    fs::write(&file, serde_json::to_string(&letter).unwrap()).unwrap();

    let prompt = service.prompt(Command::Redrive(file.clone())).await;
    service.write_next().await;
    fs::remove_file(file).unwrap();
    assert!(prompt.respond(true).await.unwrap().is_applied);
    replica.stop().await.unwrap();
    let mut rows = service.site.rows("out");
    rows.sort_unstable();
    assert_eq!(rows, [0, 1, 2]);
}

#[tokio::test]
async fn a_skip_releases_a_parked_job_during_its_prompt_and_does_not_rehearse_again() {
    for is_fixed_meanwhile in [false, true] {
        let site = Site::new();
        let calls = Arc::new(AtomicU64::new(0));
        let job = |calls: Arc<AtomicU64>, is_fixed: bool| {
            let job = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv")).follow(true));
            let job = job.try_map(move |row| {
                calls.fetch_add(1, SeqCst);
                if row.id == POISON && !is_fixed { Err("poison".into()) } else { Ok(row.id) }
            });
            let job = job.sink(FileSink::json(site.path("out"))).state_in_destination().durable_dir(site.path(""));
            job.standby(true).standby_timeout(SHORT).park_on_error(true).stop_on_signals(false)
        };
        site.append([POISON]);
        let copy = job(Arc::default(), false);
        let health = copy.health();
        let _copy = Running::start(copy);
        health.wait_for(|state| matches!(state, JobState::Parked(_))).await;

        let prompt = Prompt::open(job(calls.clone(), false), Command::Skip).await;
        let rehearsed = calls.load(SeqCst);
        if is_fixed_meanwhile {
            let _fixed = Running::start(job(Arc::default(), true));
            site.until_rows(1).await;
            assert!(!prompt.respond(true).await.unwrap().is_applied);
        } else {
            assert!(prompt.respond(true).await.unwrap().is_applied);
            let status = job(calls.clone(), false).execute(Command::Status, CommandOptions::default()).await;
            let status = status.unwrap().to_string();
            assert!(status.contains("poison") && !status.contains("`skip`.") && !status.contains("parked"), "{status}");
        }
        assert_eq!(calls.load(SeqCst), rehearsed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_needless_skip_leaves_a_slow_job_alone_and_soon_gives_up_on_a_paused_one() {
    // A trickle of input is never idle, and an hourly poll is idle for long.
    for records_per_second in [2, 0] {
        let sink = MemorySink::<u64>::new();
        let began = Instant::now();
        let job = || {
            let source = PagedSource::new(move |cursor: Option<u64>| async move {
                sleep(Duration::from_secs(1)).await;
                let end = 1 + began.elapsed().as_secs() * records_per_second;
                Ok(Page::new(Vec::from_iter(cursor.unwrap_or(0)..end), end))
            });
            let poll_interval = Duration::from_secs(if records_per_second == 0 { 3600 } else { 0 });
            let job = Job::named("feed").source(source.follow(true).poll_interval(poll_interval)).sink(sink.clone());
            job.state_in_destination().standby(true).stop_on_signals(false)
        };
        let execute = async |command| job().execute(command, CommandOptions::default()).await.unwrap();
        tokio::spawn(job().run());
        until(async || !sink.visible().is_empty()).await;
        let owner = execute(Command::Status).await.clients.remove(0).owner;
        assert!(execute(Command::Skip).await.to_string().contains("no input has stopped it"));
        assert_eq!(execute(Command::Status).await.clients.remove(0).owner, owner);

        execute(Command::Pause).await;
        let skip = tokio::spawn(job().execute(Command::Skip, CommandOptions::default()));
        until(async || execute(Command::Status).await.clients[0].held_by.is_some()).await;
        execute(Command::Resume).await;
        let status = execute(Command::Status).await.to_string();
        assert!(status.contains("held by the command `skip` of "), "{status}");
        assert!(!timeout(Duration::from_secs(120), skip).await.unwrap().unwrap().unwrap().is_applied);
    }
}
