//! A job takes over from an owner that is frozen with the write lock.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use ratified::{
    SinkError,
    direct::{DirectSink, Marker},
    prelude::*,
};
use rusqlite::Connection;
use sqlite_sink::SqliteSink;
use tokio::sync::{Mutex, Notify};

use crate::support::Database;

type Session = Mutex<Option<Connection>>;

/// Stands for a server, which can end a client's session.
#[derive(Default)]
struct Server {
    sessions: Mutex<Vec<Weak<Session>>>,
    frozen: Notify,
    wake: Notify,
}

struct Evicting {
    inner: SqliteSink<i64>,
    server: Arc<Server>,
    freezes: bool,
}

fn ended() -> SinkError {
    SinkError::indeterminate("the session was ended")
}

#[async_trait]
impl DirectSink for Evicting {
    type Record = i64;
    /// The session, and whether it has records.
    type Transaction = (Arc<Session>, bool);

    fn destination(&self) -> String {
        self.inner.destination()
    }

    fn capabilities(&self) -> ratified::author::Capabilities {
        self.inner.capabilities()
    }

    async fn begin(&self, key: &str) -> Result<Self::Transaction, SinkError> {
        let session = Arc::new(Mutex::new(Some(self.inner.begin(key).await?)));
        self.server.sessions.lock().await.push(Arc::downgrade(&session));
        Ok((session, false))
    }

    async fn write(&self, (session, has_records): &mut Self::Transaction, records: &[i64]) -> Result<(), SinkError> {
        *has_records = true;
        self.inner.write(session.lock().await.as_mut().ok_or_else(ended)?, records).await
    }

    async fn commit(&self, (session, has_records): Self::Transaction, marker: Marker<'_>) -> Result<(), SinkError> {
        if self.freezes && has_records {
            self.server.frozen.notify_one();
            self.server.wake.notified().await;
        }
        let db = session.lock().await.take().ok_or_else(ended)?;
        self.inner.commit(db, marker).await
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        self.inner.marker(key).await
    }

    async fn evict(&self, _: &str) -> Result<(), SinkError> {
        let sessions = std::mem::take(&mut *self.server.sessions.lock().await);
        for session in sessions.iter().filter_map(Weak::upgrade) {
            session.lock().await.take();
        }
        Ok(())
    }
}

#[tokio::test]
async fn evict_lets_a_successor_take_over_from_a_frozen_owner() {
    let db = Database::new();
    let server = Arc::new(Server::default());
    let (_coordinator, api) = db.coordinator().await;
    let run = |freezes| {
        let sink = Direct::new(Evicting { inner: db.sink("numbers"), server: server.clone(), freezes });
        let job = Job::named("numbers").source(MemorySource::new(1..=3)).sink(sink);
        Box::pin(job.coordinator_api(api.clone()).stop_on_signals(false).run())
    };
    let successor = async {
        server.frozen.notified().await;
        run(false).await.unwrap();
        server.wake.notify_one();
    };
    let (frozen, ()) = tokio::join!(run(true), successor);
    let error = frozen.unwrap_err();
    assert!(error.is_fenced(), "{error}");
    assert_eq!(db.rows("numbers"), [1, 2, 3]);
}
