//! A dead letter has its own identity, and all that is needed to read it again.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use async_trait::async_trait;
use ratified::{
    job::{Command, CommandOptions, Read, SeekTarget, Source, SourceCapabilities},
    prelude::*,
    testkit::{CoordinatorProxy, NetworkFault},
};
use serde::Deserialize;

use crate::support::{
    World, api_at,
    site::{Site, advised},
};

#[derive(Deserialize)]
struct Order {
    id: u64,
    cents: u64,
}

/// Rejects large amounts until `is_fixed`, and writes `id * 10_000 + cents`.
fn convert(is_fixed: bool) -> impl Fn(&Order) -> Result<u64, ratified::BoxError> {
    move |order| {
        if is_fixed || order.cents < 5000 { Ok(order.id * 10_000 + order.cents) } else { Err("too large".into()) }
    }
}

macro_rules! orders {
    ($site:expr, $source:expr, $is_fixed:expr) => {{
        let job =
            Job::named("orders").source($source).parse(convert($is_fixed)).sink(FileSink::json($site.path("out")));
        job.dead_letters(FileSink::json($site.path("rejects"))).state_dir($site.path("state")).with_commands()
    }};
}

fn redrive(site: &Site) -> Command {
    Command::Redrive(site.path("rejects"))
}

fn apply() -> CommandOptions {
    CommandOptions::default()
}

#[tokio::test]
async fn letters_of_one_line_keep_their_own_headers_after_their_files_are_gone() {
    let site = Site::new();
    let job = |is_fixed| orders!(site, CsvSource::<Order>::new(site.path("in.csv")), is_fixed);
    for text in ["id,cents\n1,1\n7,9000\n", "cents|id\n2|2\n9001|8\n", "id,cents\n3,3\n7,9000\n"] {
        fs::write(site.path("in.csv"), text).unwrap();
        job(false).execute(Command::Seek(SeekTarget::Next), apply()).await.unwrap();
        job(false).run().await.unwrap();
    }
    fs::remove_file(site.path("in.csv")).unwrap();
    for _ in 0..2 {
        let report = job(true).execute(redrive(&site), apply()).await.unwrap();
        assert_eq!(report.undelivered, 0, "{report}");
    }
    assert_eq!(site.rows("out"), [10_001, 20_002, 30_003, 79_000, 89_001, 79_000]);
}

#[tokio::test]
async fn a_letter_of_an_archived_file_is_redriven() {
    let site = Site::new();
    let job = |is_fixed| orders!(site, DirectorySource::new(CsvSource::<Order>::new(site.path("inbox"))), is_fixed);
    fs::create_dir(site.path("inbox")).unwrap();
    fs::write(site.path("inbox/a.csv"), "Orders\n\ncents,id\n1,1\n9000,7\n").unwrap();
    job(false).run().await.unwrap();
    fs::remove_file(site.path("inbox/a.csv")).unwrap();
    job(true).execute(redrive(&site), apply()).await.unwrap();
    assert_eq!(site.rows("out"), [10_001, 79_000]);
}

#[tokio::test]
async fn a_replay_outdates_its_earlier_letters() {
    for (replay, is_fixed) in [Command::Reset, Command::Seek(SeekTarget::Start), Command::Seek(SeekTarget::Destination)]
        .into_iter()
        .flat_map(|replay| [(replay.clone(), true), (replay, false)])
    {
        let site = Site::new();
        let job = |is_fixed| orders!(site, CsvSource::<Order>::new(site.path("in.csv")), is_fixed);
        fs::write(site.path("in.csv"), "id,cents\n1,1\n").unwrap();
        job(false).run().await.unwrap();
        site.copy("out", "backup");
        fs::write(site.path("in.csv"), "id,cents\n1,1\n7,9000\n2,2\n").unwrap();
        job(false).run().await.unwrap();
        if replay == Command::Seek(SeekTarget::Destination) {
            site.copy("backup", "out")
        } else {
            site.consume()
        }
        job(is_fixed).execute(replay, apply()).await.unwrap();
        job(is_fixed).run().await.unwrap();
        let report = job(true).execute(redrive(&site), apply()).await.unwrap();
        let mut rows = site.rows("out");
        rows.sort_unstable();
        assert_eq!((report.undelivered, rows), (u64::from(is_fixed), vec![10_001, 20_002, 79_000]), "{report}");
    }
}

/// Has three equal records.
struct Fives {
    next: u8,
    can_rewind: bool,
}

#[async_trait]
impl Source for Fives {
    type Record = u64;
    type Position = u8;

    async fn seek(&mut self, position: Option<&u8>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        let records: Vec<_> = [1, 5, 5, 2, 5].into_iter().skip(self.next.into()).take(max_records).collect();
        self.next += records.len() as u8;
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> u8 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().can_rewind(self.can_rewind)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<u64, Cause> {
        letter.content.parse().map_err(Cause::invalid_record)
    }
}

#[tokio::test]
async fn equal_letters_of_a_custom_source_are_each_redriven() {
    for can_rewind in [true, false] {
        let site = Site::new();
        let is_fixed = Arc::new(AtomicBool::new(false));
        let job = || {
            let is_fixed = is_fixed.clone();
            let parse = move |number: &u64| {
                if *number != 5 || is_fixed.load(SeqCst) { Ok(*number) } else { Err("five".into()) }
            };
            let steps = Job::named("fives").source(CustomSource::new(Fives { next: 0, can_rewind })).parse(parse);
            steps
                .sink(FileSink::json(site.path("out")))
                .dead_letters(FileSink::json(site.path("rejects")))
                .state_dir(site.path("state"))
                .with_commands()
        };
        job().run().await.unwrap();
        is_fixed.store(true, SeqCst);
        job().execute(redrive(&site), apply()).await.unwrap();
        assert_eq!(site.rows("out"), [1, 2, 5, 5, 5]);
    }
}

#[tokio::test]
async fn a_letter_of_an_earlier_release_is_delivered_once() {
    let site = Site::new();
    site.load([1]).await.unwrap();
    let position = format!("{} line 9", site.path("in.csv").display());
    fs::write(
        site.path("old"),
        serde_json::json!({"position": position, "content": "n,9", "reason": "bad"}).to_string(),
    )
    .unwrap();
    for _ in 0..2 {
        assert_eq!(site.execute(Command::Redrive(site.path("old"))).await.undelivered, 0);
    }
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 9]);
    fs::remove_dir_all(site.path("out")).unwrap();
    let error = site.job().run().await.unwrap_err();
    assert!(error.to_string().contains("No command is sure"), "a reload would lose the redriven row: {error}");
}

#[tokio::test]
async fn an_outage_does_not_cancel_the_check_for_lost_redriven_rows() {
    let world = World::start().await;
    let site = Site::new();
    let proxy = CoordinatorProxy::start(world.addr());
    let job = |is_fixed| {
        orders!(site, CsvSource::<Order>::new(site.path("in.csv")), is_fixed).coordinator_api(api_at(proxy.address()))
    };
    fs::write(site.path("in.csv"), "id,cents\n1,10\n2,9000\n").unwrap();
    job(false).run().await.unwrap();
    site.copy("out", "backup");
    job(true).execute(Command::Redrive(site.path("rejects")), CommandOptions::default()).await.unwrap();
    site.copy("backup", "out");
    // The check's second request outlasts the deadline, so the job reopens.
    proxy.inject("orders.redrive", NetworkFault::DeliverTwice);
    proxy.inject("orders.redrive", NetworkFault::Silence);
    proxy.inject("ifEpoch", NetworkFault::GatewayError(502));
    let deadline = std::time::Duration::from_secs(4);
    let error = job(true).sink_options(move |options| options.open_deadline(deadline)).run().await.unwrap_err();
    assert!(proxy.all_faults_fired() && advised(&error)[0] == Command::Seek(SeekTarget::Destination), "{error}");
}
