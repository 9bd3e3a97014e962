//! Passwords that may change while a program runs.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::future::BoxFuture;
use ratified_postgres_connect::read_passfile;
use ratified_runtime::Cause;
use tokio_postgres::Config;

pub(super) type Callback = Box<dyn Fn() -> BoxFuture<'static, Result<String, Cause>> + Send + Sync>;

pub(super) enum Origin {
    /// A file in libpq's format.
    File(PathBuf),
    Callback(Callback),
}

/// A password that is fetched for each connection.
#[derive(Clone)]
pub(super) struct RotatingPassword {
    origin: Arc<Origin>,
    has_worked: Arc<AtomicBool>,
}

/// The password for one connection.
pub(super) enum Fetched {
    Password(String),
    /// The reason why the file has none. The server may not ask for one.
    Missing(String),
}

impl RotatingPassword {
    pub(super) fn new(origin: Origin) -> Self {
        Self { origin: Arc::new(origin), has_worked: Arc::default() }
    }

    pub(super) async fn fetch(&self, config: &Config) -> Result<Fetched, Cause> {
        let path = match &*self.origin {
            Origin::Callback(callback) => return callback().await.map(Fetched::Password),
            Origin::File(path) => path,
        };
        let path = path.clone();
        let config = config.clone();
        let read =
            tokio::task::spawn_blocking(move || read_passfile(&path, &config)).await.map_err(Cause::temporary)?;
        Ok(read.map_or_else(Fetched::Missing, Fetched::Password))
    }

    pub(super) fn note_login(&self) {
        self.has_worked.store(true, Relaxed);
    }

    /// After the first login, a rejection usually means that the server or the password's origin has changed first.
    pub(super) fn may_be_rotating(&self) -> bool {
        self.has_worked.load(Relaxed)
    }
}
