//! A job that parks keeps its process up, and continues exactly.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use ratified::{
    job::{Command, CommandOptions, Health, JobBuilder, JobState, Jobs, Page, SeekTarget, StreamSource, channel},
    prelude::*,
    testkit::MemorySink,
};
use tokio::time::{sleep, timeout};

use crate::{
    standby::{SHORT, services, until},
    support::site::{POISON, Row, Running, Site},
};

async fn parked(health: &Health) -> String {
    match timeout(Duration::from_secs(120), health.wait_for(|state| matches!(state, JobState::Parked(_))))
        .await
        .unwrap()
    {
        JobState::Parked(error) => error.cause,
        other => panic!("{other}"),
    }
}

async fn active(health: &Health) {
    until(async || health.state() == JobState::Active).await;
}

/// The records of an API, or its error, and the number of requests.
#[derive(Clone)]
struct Api(Arc<Mutex<(Response, u64)>>);
type Response = Result<Vec<u64>, Cause>;

impl Api {
    fn new(response: Response) -> Self {
        Self(Arc::new(Mutex::new((response, 0))))
    }

    fn set(&self, response: Response) {
        self.0.lock().unwrap().0 = response;
    }

    fn job(&self, name: &str, sink: &MemorySink<u64>) -> JobBuilder<PagedSource<u64, usize>, MemorySink<u64>> {
        let api = self.0.clone();
        let source = PagedSource::new(move |cursor: Option<usize>| {
            let mut api = api.lock().unwrap();
            api.1 += 1;
            std::future::ready(api.0.clone().map(|all| Page::new(all[cursor.unwrap_or(0)..].to_vec(), all.len())))
        });
        let job = Job::named(name).source(source.follow(true));
        let job = job.try_map(|id| if id == POISON { Err("poison".into()) } else { Ok(id) }).sink(sink.clone());
        job.state_in_destination().park_on_error(true).stop_on_signals(false)
    }
}

#[tokio::test(start_paused = true)]
async fn a_parked_job_retries_slowly_while_the_other_jobs_run() {
    let expired = format!("401 from https://api.test/?key=hunter2 {}", "x".repeat(100_000));
    let [broken, healthy] = [Err(Cause::new(expired)), Ok(vec![])].map(Api::new);
    let sinks = [(); 2].map(|()| MemorySink::new());
    let job = broken.job("broken", &sinks[0]);
    let health = job.health();
    let readiness = job.readiness();
    tokio::spawn(Jobs::new().add(job).add(healthy.job("healthy", &sinks[1])).run());

    let cause = parked(&health).await;
    assert!(cause.contains("401") && !cause.contains("hunter2") && cause.len() <= 2000, "{cause}");
    healthy.set(Ok(vec![7]));
    sleep(Duration::from_secs(3600)).await;
    assert!((12..20).contains(&broken.0.lock().unwrap().1) && readiness.is_ready());
    assert_eq!(sinks[1].visible(), [7]);

    // A source without new input resolves the stop too.
    broken.set(Ok(vec![]));
    sleep(Duration::from_secs(330)).await;
    let status = broken
        .job("broken", &sinks[0])
        .execute(Command::Status, CommandOptions::default())
        .await
        .unwrap()
        .clients
        .remove(0);
    assert_eq!((health.state(), status.is_parked, status.last_stop.unwrap().cause), (JobState::Active, false, cause));
}

#[tokio::test(start_paused = true)]
async fn a_retry_fetches_a_corrected_page_and_the_first_seek_starts_a_job_that_requires_it() {
    let api = Api::new(Ok(vec![POISON, 2]));
    let sink = MemorySink::new();
    let job = || api.job("feed", &sink).require_position(true);
    let running = job();
    let health = running.health();
    let readiness = running.readiness();
    tokio::spawn(running.run());
    assert!(parked(&health).await.contains("no stored position") && !readiness.is_ready());
    job().execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
    until(async || health.state().to_string().contains("poison")).await;

    api.set(Ok(vec![1, 2]));
    assert!(job().execute(Command::Resume, CommandOptions::default()).await.unwrap().is_applied);
    active(&health).await;
    assert_eq!(sink.visible(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_quiet_stream_does_not_stay_parked() {
    // One feed closes each idle connection. The other sends its headers only with the first event.
    for (command, opens_without_events) in [(Command::Resume, true), (Command::Skip, true), (Command::Skip, false)] {
        let sink = MemorySink::<u64>::new();
        let has_poison = Arc::new(Mutex::new(true));
        let job = || {
            let has_poison = has_poison.clone();
            let source = StreamSource::new(move |cursor: Option<u64>| {
                let page = (cursor.is_none() && *has_poison.lock().unwrap()).then(|| Page::new(vec![POISON], 1));
                async move {
                    if page.is_none() && !opens_without_events {
                        std::future::pending::<()>().await;
                    }
                    Ok(stream::iter(page.map(Ok::<_, Cause>)).chain(stream::pending()))
                }
            });
            let job = Job::named("feed").source(source.timeout(Duration::from_secs(4)));
            let job = job.try_map(|_| Err::<u64, _>("poison".into())).sink(sink.clone());
            job.state_in_destination().park_on_error(true).stop_on_signals(false)
        };
        let running = job();
        let health = running.health();
        tokio::spawn(running.run());
        parked(&health).await;
        *has_poison.lock().unwrap() = command == Command::Skip;
        assert!(job().execute(command, CommandOptions::default()).await.unwrap().is_applied);
        active(&health).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_parked_copy_does_not_fence_the_deploy_that_has_replaced_it() {
    for new_copy_parks in [true, false] {
        let sink = MemorySink::new();
        let old = Api::new(Err(Cause::new("401")))
            .job("feed", &sink)
            .sink_options(|options| options.owner("old".to_owned().try_into().unwrap()));
        let health = old.health();
        tokio::spawn(old.run());
        parked(&health).await;
        let new = tokio::spawn(Api::new(Ok(vec![1])).job("feed", &sink).park_on_error(new_copy_parks).run());
        sleep(Duration::from_secs(600)).await;
        assert!(!new.is_finished());
        assert_eq!(sink.visible(), [1]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_cannot_reach_its_source_hands_over_only_with_the_option() {
    for hands_over in [true, false] {
        let sink = MemorySink::new();
        let mut copies = Vec::new();
        for response in [Err(Cause::temporary("no route")), Ok(vec![1])] {
            let mut job = Api::new(response).job("feed", &sink).standby(true);
            if hands_over {
                job = job.hand_over_after(Duration::from_secs(60));
            }
            let readiness = job.readiness();
            copies.push(job.health());
            tokio::spawn(job.run());
            until(async || readiness.is_ready()).await;
        }
        sleep(Duration::from_secs(600)).await;
        assert_eq!(copies[usize::from(hands_over)].state(), JobState::Active);
        assert_eq!(sink.visible().len(), usize::from(hands_over));
    }
}

#[tokio::test]
async fn commands_reach_a_parked_copy_through_its_state_directory() {
    let site = Site::new();
    let job = || site.job_with("state", "out", true).park_on_error(true).standby_timeout(SHORT);
    site.append([0, POISON, 1]);
    let running = job();
    let health = running.health();
    let running = Running::start(running);
    assert!(parked(&health).await.contains("`skip`"));
    until(async || job().execute(Command::Status, CommandOptions::default()).await.unwrap().clients[0].is_parked).await;
    let preview = job().execute(Command::Skip, CommandOptions::default().dry_run(true)).await.unwrap();
    assert!(preview.to_string().contains("poison"), "{preview}");
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    site.append([2]);
    site.until_rows(3).await;
    active(&health).await;
    running.stop().await.unwrap();
    assert_eq!((site.rows("out"), site.letters().len()), (vec![0, 1, 2], 1));
}

#[tokio::test]
async fn a_failed_start_check_is_fatal_only_beside_a_working_owner() {
    for service in services().await {
        let broken = || service.job("broken", "other.csv").standby(true).standby_timeout(SHORT).park_on_error(true);
        let owner = service.start("owner").await;
        service.write_next().await;
        assert!(broken().run().await.unwrap_err().to_string().contains("other.csv"));
        owner.stop().await.unwrap();

        let job = broken();
        let health = job.health();
        let running = Running::start(job);
        assert!(parked(&health).await.contains("other.csv"));
        service.site.append([1]);
        fs::rename(service.site.path("in.csv"), service.site.path("other.csv")).unwrap();
        until(async || broken().execute(Command::Resume, CommandOptions::default()).await.unwrap().is_applied).await;
        service.site.until_rows(2).await;
        assert_eq!(running.stop().await.unwrap().records_in, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_parked_channel_fails_its_senders_and_stays_up() {
    let (mut sender, source) = channel::<u64, u64>(1);
    let job = Job::named("feed").source(source).try_map(|_| Err::<u64, _>("poison".into())).sink(MemorySink::new());
    let job = job.state_in_destination().park_on_error(true).stop_on_signals(false);
    let health = job.health();
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    sender.send(1, 1).await.unwrap();
    sender.until_durable(&1).await.unwrap_err();
    assert!(parked(&health).await.contains("restart it"));
    stop.stop();
    running.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_retry_reads_the_file_that_an_editor_has_replaced() {
    let site = Site::new();
    let job = || site.job_with("state", "out", true).park_on_error(true).standby_timeout(SHORT);
    site.append([0]);
    let running = Running::start(job());
    site.until_rows(1).await;
    site.append([POISON]);
    until(async || job().execute(Command::Status, CommandOptions::default()).await.unwrap().clients[0].is_parked).await;
    fs::write(site.path("edited"), "note,id\nn,0\nn,1\n").unwrap();
    fs::rename(site.path("edited"), site.path("in.csv")).unwrap();
    job().execute(Command::Resume, CommandOptions::default()).await.unwrap();
    site.until_rows(2).await;
    running.stop().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1]);
}

#[tokio::test]
async fn a_copy_forgets_the_files_that_it_read_before_another_took_over() {
    let site = Site::new();
    fs::create_dir(site.path("inbox")).unwrap();
    let deliver = |name: &str, id: u64| {
        fs::write(site.path("new"), format!("id\n{id}\n")).unwrap();
        fs::rename(site.path("new"), site.path(&format!("inbox/{name}.csv"))).unwrap();
    };
    let is_broken = Arc::new(Mutex::new(true));
    let job = |is_broken: Arc<Mutex<bool>>| {
        let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox/*.csv")).follow(true));
        let job = Job::named("load").source(source).try_map(move |row| {
            if row.id == 2 && *is_broken.lock().unwrap() { Err("broken".into()) } else { Ok(row.id) }
        });
        let job = job
            .sink(FileSink::json(site.path("out")))
            .checkpoint_records(1)
            .state_in_destination()
            .durable_dir(site.path(""));
        job.standby(true).standby_timeout(SHORT).park_on_error(true).stop_on_signals(false)
    };
    deliver("b", 2);
    let first = job(is_broken.clone());
    let health = first.health();
    tokio::spawn(first.run());
    parked(&health).await;
    deliver("a", 1);
    *is_broken.lock().unwrap() = false;
    // This copy commits the file a in place of b, and then parks at b.
    tokio::spawn(job(Arc::new(Mutex::new(true))).run());
    site.until_rows(1).await;
    job(is_broken).execute(Command::Resume, CommandOptions::default()).await.unwrap();
    site.until_rows(2).await;
    let mut rows = site.rows("out");
    rows.sort_unstable();
    assert_eq!(rows, [1, 2]);
}

#[tokio::test]
async fn a_single_copy_replaces_a_dead_one_after_several_failed_starts() {
    let site = Site::new();
    let sink = MemorySink::new();
    let job = |owner: &'static str, file| {
        let job = Job::named("load").source(CsvSource::<Row>::new(site.path(file)).follow(true)).map(|row| row.id);
        let job =
            job.sink(sink.clone()).sink_options(move |options| options.owner(owner.to_owned().try_into().unwrap()));
        job.state_in_destination().park_on_error(true).standby_timeout(SHORT).stop_on_signals(false)
    };
    let execute = async |command| job("operator", "in.csv").execute(command, CommandOptions::default()).await.unwrap();
    site.append([0]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.spawn(job("dead", "in.csv").run());
            runtime.block_on(until(async || sink.visible() == [0]));
            // Like a killed process, it leaves its claim.
            std::mem::forget(runtime);
        });
    });
    until(async || execute(Command::Status).await.clients[0].active == Some(vec![])).await;

    let new = job("new", "other.csv");
    let health = new.health();
    tokio::spawn(new.run());
    parked(&health).await;
    let first_stop = health.state();
    until(async || execute(Command::Resume).await.is_applied).await;
    until(async || health.state() != first_stop).await;
    site.append([1]);
    fs::hard_link(site.path("in.csv"), site.path("other.csv")).unwrap();
    execute(Command::Resume).await;
    until(async || sink.visible() == [0, 1]).await;
}
