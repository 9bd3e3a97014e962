//! `pause`, `resume`, `status` and the other commands beside running replicas.

use std::fs;

use ratified::{
    CoordinatorApi,
    job::{ClientStatus, Command, CommandOptions, CommandReport, JobState, SeekTarget, channel},
    prelude::*,
    testkit::MemorySink,
};

use crate::{
    confirmations::Prompt,
    stalls::Gauges,
    standby::{Service, services, until},
    support::site::{POISON, Running, Site},
};

impl Service {
    async fn execute(&self, command: Command) -> CommandReport {
        self.replica("operator").execute(command, CommandOptions::default().reason("a\nmigration")).await.unwrap()
    }

    async fn full_status(&self) -> ClientStatus {
        self.execute(Command::Status).await.clients.remove(0)
    }
}

#[tokio::test]
async fn a_pause_outlasts_a_deploy_and_the_loss_of_its_record() {
    for service in services().await {
        let old = service.start("old").await;
        service.write_next().await;
        assert!(service.execute(Command::Pause).await.to_string().contains("replication slot"));
        service.site.append([1]);
        old.stop().await.unwrap();

        let new = service.replica("new");
        let health = new.health();
        let new = Running::start(new);
        health.wait_for(|state| matches!(state, JobState::Paused(_))).await;
        let record = service.site.path("out/.claims/load.standby/_pause");
        for _ in 0..3 {
            fs::remove_file(&record).unwrap();
            until(async || record.exists()).await;
        }
        let status = service.full_status().await;
        assert!(status.to_string().contains("by operator: a\\nmigration"), "{status}");
        assert_eq!((status.active, service.site.rows("out")), (Some(vec![]), vec![0]));
        if let Some(coordinator) = &service.coordinator {
            let clients = CoordinatorApi::new(&coordinator.url()).unwrap().clients(&Default::default()).await.unwrap();
            assert!(clients.items.iter().any(|client| client.owner.as_deref() == Some("(paused) a migration")));
        }

        service.execute(Command::Resume).await;
        service.site.until_rows(2).await;
        assert_eq!(health.state(), JobState::Active);
        new.stop().await.unwrap();
        assert_eq!((health.state(), service.site.rows("out")), (JobState::Ended, vec![0, 1]));
    }
}

#[tokio::test]
async fn a_pause_says_if_the_job_has_never_run_in_this_place() {
    for service in services().await {
        let report = service.execute(Command::Pause).await;
        assert!(report.is_applied && report.to_string().contains("load has never run here"), "{report}");
        service.execute(Command::Resume).await;

        let replica = service.start("first").await;
        service.write_next().await;
        assert_eq!(service.execute(Command::Pause).await.notes, [""; 0]);
        replica.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_dry_run_displaces_no_owner_and_a_seek_or_reset_needs_no_stop() {
    for service in services().await {
        let replicas = [service.start("first").await, service.start("second").await];
        service.write_next().await;
        let before = service.status().await;
        for command in
            [Command::Seek(SeekTarget::Start), Command::Skip, Command::Accept, Command::Reset, Command::Pause]
        {
            service.replica("operator").execute(command, CommandOptions::default().dry_run(true)).await.unwrap();
        }
        assert_eq!(service.status().await, before);

        assert!(service.execute(Command::Seek(SeekTarget::Start)).await.is_applied);
        service.site.until_rows(2).await;
        assert!(service.execute(Command::Reset).await.is_applied);
        assert!(service.full_status().await.pause.is_some());
        service.site.consume();
        service.execute(Command::Resume).await;
        service.site.until_rows(1).await;
        service.write_next().await;
        for replica in replicas {
            replica.stop().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_replica_continues_after_a_command_is_killed_and_a_repeated_reset_pauses() {
    let [service, _] = services().await;
    let replica = service.start("first").await;
    service.write_next().await;
    kill_reset_while_it_holds_the_job(&service).await;
    service.write_next().await;

    kill_reset_while_it_holds_the_job(&service).await;
    service.replica("operator").execute(Command::Reset, CommandOptions::default()).await.unwrap();
    assert_eq!(service.full_status().await.pause.unwrap().cause, "the job was reset");
    replica.stop().await.unwrap();
}

async fn kill_reset_while_it_holds_the_job(service: &Service) {
    let nonce = || fs::read(service.site.path("out/.claims/load.standby/_command")).unwrap_or_default();
    let before = nonce();
    tokio::select! {
        biased;
        () = until(async || nonce() != before) => {}
        result = service.replica("operator").execute(Command::Reset, CommandOptions::default()) => panic!("{result:?}"),
    }
    until(async || service.full_status().await.active == Some(vec![])).await;
}

#[tokio::test]
async fn a_standby_replaces_a_dead_owner_during_a_prompt_and_the_reset_then_pauses() {
    let [service, _] = services().await;
    let first = service.start("first").await;
    service.write_next().await;
    let second = service.start("second").await;
    first.task.abort();
    let prompt = Prompt::open(service.replica("operator"), Command::Reset).await;
    service.write_next().await;
    assert!(prompt.respond(true).await.unwrap().is_applied);
    assert_eq!(service.full_status().await.pause.unwrap().cause, "the job was reset");
    second.stop().await.unwrap();
}

#[tokio::test]
async fn the_lag_of_a_paused_job_is_its_unread_input() {
    let gauges = Gauges::default();
    let _recording = metrics::set_default_local_recorder(&gauges);
    let [service, _] = services().await;
    let replica = service.start("first").await;
    service.write_next().await;
    service.execute(Command::Pause).await;
    let length = || fs::metadata(service.site.path("in.csv")).unwrap().len();
    let read = length();
    service.site.append(1..100);
    until(async || gauges.get("ratified_sdk_source_lag_bytes") >= (length() - read) as f64).await;
    replica.stop().await.unwrap();
}

#[tokio::test]
async fn status_shows_a_dead_replica_as_silent_and_gives_the_cause_of_an_exit() {
    let [service, _] = services().await;
    let first = service.start("first").await;
    first.task.abort();
    until(async || service.full_status().await.active == Some(vec![])).await;
    assert!(service.full_status().await.to_string().contains("s ago from first"));

    service.site.append([POISON]);
    service.replica("second").run().await.unwrap_err();
    let status = service.full_status().await;
    assert!(status.problem.unwrap().contains("poison") && !status.is_parked);
    service.execute(Command::Skip).await;
    let status = service.full_status().await;
    assert_eq!((status.problem, status.last_stop.unwrap().owner), (None, "second".to_owned()));
}

#[tokio::test]
async fn a_job_that_cannot_give_way_names_the_remedy() {
    let error = Site::new().job().execute(Command::Pause, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("stop or start its process"), "{error}");

    let sink = MemorySink::<u64>::new();
    let job = |source| Job::named("feed").source(source).sink(sink.clone()).state_in_destination().standby(true);
    let (mut sender, source) = channel::<u64, u64>(1);
    let _running = tokio::spawn(job(source).stop_on_signals(false).run());
    sender.resume_after().await.unwrap();
    for command in [Command::Pause, Command::Reset] {
        let error = job(channel(1).1).execute(command, CommandOptions::default()).await.unwrap_err().to_string();
        assert!(error.contains("a channel cannot repeat") && error.contains("top all"), "{error}");
    }
    sender.send(1, 1).await.unwrap();
    sender.until_durable(&1).await.unwrap();
}
