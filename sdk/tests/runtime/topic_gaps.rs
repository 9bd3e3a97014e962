//! The remedy for a topic with more gaps than `accept` can store.
#![cfg(feature = "nats")]

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use ratified::{
    SinkError,
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
    spi::{AppendError, Bounds, Position, ReadFrame},
    topic::{
        Log, Message, Topic,
        nats::{Durability, NatsLog},
    },
};
use ratified_servers::Nats;
use ratified_topic_core::LaneName;

use crate::support::site::Site;

/// Makes small reads that do not wait. Otherwise each gap takes a second.
struct QuickReads(NatsLog);

#[async_trait]
impl Log for QuickReads {
    fn id(&self) -> &str {
        self.0.id()
    }

    fn max_frame_bytes(&self) -> usize {
        self.0.max_frame_bytes()
    }

    async fn append(&self, lane: &LaneName, after: Option<Position>, frame: Bytes) -> Result<Position, AppendError> {
        self.0.append(lane, after, frame).await
    }

    async fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError> {
        self.0.last(lane).await
    }

    async fn get(&self, at: Position) -> Result<Option<Bytes>, SinkError> {
        self.0.get(at).await
    }

    async fn read(
        &self,
        from: Position,
        lane: Option<&LaneName>,
        _: usize,
        _: Duration,
    ) -> Result<Vec<ReadFrame>, SinkError> {
        self.0.read(from, lane, 512, Duration::ZERO).await
    }

    async fn lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        self.0.lanes().await
    }

    async fn bounds(&self) -> Result<Bounds, SinkError> {
        self.0.bounds().await
    }

    async fn trim(&self, below: Position) -> Result<(), SinkError> {
        self.0.trim(below).await
    }
}

/// Removes one client's messages from the topic `t`.
fn purge(nats: &Nats, client: &str) {
    let mut server = TcpStream::connect(nats.urls().trim_start_matches("nats://")).unwrap();
    let body = format!(r#"{{"filter":"ratified.t.l.{client}"}}"#);
    write!(server, "CONNECT {{}}\r\nSUB reply 1\r\n").unwrap();
    write!(server, "PUB $JS.API.STREAM.PURGE.ratified-t reply {}\r\n{body}\r\n", body.len()).unwrap();
    let response = BufReader::new(server).lines().map(Result::unwrap).find(|line| line.starts_with('{')).unwrap();
    assert!(response.contains(r#""success":true"#), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_seek_past_too_many_gaps_loses_the_messages_between_them() {
    let site = Site::new();
    let nats = Nats::start(1);
    let log = NatsLog::builder(nats.urls(), "t".parse().unwrap(), Durability::SyncAlways).connect().await.unwrap();
    let topic = Topic::new(QuickReads(log)).unwrap();
    let publish = async |client: &str, number: u64| {
        topic.publish(&client.parse().unwrap(), [Message::new(number.to_string())]).await.unwrap();
    };
    let job = || {
        Job::named("load")
            .source(topic.reader().until_end())
            .map(|read| serde_json::from_slice::<u64>(&read.message.payload).unwrap())
            .sink(FileSink::json(site.path("out")))
            .state_dir(site.path("state"))
    };
    let execute = async |command| job().execute(command, CommandOptions::default()).await;
    publish("kept", 0).await;
    job().run().await.unwrap();
    for number in 1..=1003 {
        publish("purged", number).await;
        publish("kept", number).await;
    }
    purge(&nats, "purged");

    let error = execute(Command::Accept).await.unwrap_err().to_string();
    assert!(error.contains("more than 1000 gaps"), "{error}");
    let frame = error.split('`').find_map(|part| part.strip_prefix("seek --to ")).unwrap();
    execute(Command::Seek(SeekTarget::At(frame.to_owned()))).await.unwrap();
    execute(Command::Accept).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1001, 1002, 1003]);
}
