//! `Client`, compared with the same calls made by hand on `CoordinatorApi` and `FileStore`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::{
    Client, CoordinatorApi,
    pending::{FileStore, PendingLog, PendingStore as _},
    protocol::{BeginRequest, CommitRequest, Outcome, ParticipantName, Payload},
};
use ratified_tests::process::Ratifyd;
use tokio::task::JoinSet;

use super::{
    Opened, median, new_id,
    table::{Aim, Figure},
};

const PAYLOAD: (&str, u64) = ("staged/orders-2026-01-01-000042.parquet", 1_048_576);

enum Caller {
    Client(Client),
    ByHand(Box<Opened>, Arc<dyn PendingLog>),
}

pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::named("client").coordinator(ratifyd.url()).pending_dir(dir.path()).open().await.unwrap();
    let opened = Opened::new(&CoordinatorApi::new(&ratifyd.url()).unwrap(), "by-hand".to_owned()).await;
    let log = FileStore::new(dir.path()).open(&opened.name).await.unwrap();
    let (client, by_hand) = (Arc::new(Caller::Client(client)), Arc::new(Caller::ByHand(Box::new(opened), log)));

    let mut figures = Vec::new();
    for tasks in [1, 64] {
        rate(&client, tasks, round / 5).await;
        rate(&by_hand, tasks, round / 5).await;
        let mut ratios = Vec::new();
        for _ in 0..rounds {
            let (ours, theirs) = (rate(&client, tasks, round).await, rate(&by_hand, tasks, round).await);
            println!("{tasks} tasks: Client {ours:.0}/s, by hand {theirs:.0}/s, ratio {:.2}", ours / theirs);
            ratios.push(ours / theirs);
        }
        let what = format!("Client relative to the same calls by hand, {tasks} tasks");
        figures.push(Figure::new(what, median(ratios), Aim::AtLeast(0.9)));
    }
    figures
}

/// Transactions per second.
async fn rate(caller: &Arc<Caller>, tasks: usize, round: Duration) -> f64 {
    let began = Instant::now();
    let mut running = JoinSet::new();
    for _ in 0..tasks {
        let caller = caller.clone();
        running.spawn(async move {
            let mut count = 0.0;
            while began.elapsed() < round {
                caller.transact().await;
                count += 1.0;
            }
            count
        });
    }
    running.join_all().await.iter().sum::<f64>() / began.elapsed().as_secs_f64()
}

impl Caller {
    async fn transact(&self) {
        match self {
            Self::Client(client) => {
                client.begin().await.unwrap().commit(&PAYLOAD).await.unwrap().finish().await.unwrap()
            }
            Self::ByHand(opened, log) => {
                let (id, participant) = (new_id(), ParticipantName::from(&opened.name));
                log.begin(id).await.unwrap();
                opened.begin(id, BeginRequest { participants: participant.clone().into(), ..Default::default() }).await;
                let payload = Some(Payload::new(serde_json::to_vec(&PAYLOAD).unwrap()));
                let request = CommitRequest { epoch: Some(opened.epoch), checkpoint_id: None, payload };
                opened.client.commit(&opened.name, id, &request, None).await.unwrap();
                log.remove(id).await.unwrap();
                opened.client.ack(&opened.name, id, &participant, Outcome::Committed).await.unwrap();
            }
        }
    }
}
