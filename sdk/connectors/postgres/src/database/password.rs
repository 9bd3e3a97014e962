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
use tokio::task::spawn_blocking;
use tokio_postgres::Config;

pub(super) enum Origin {
    /// A file in libpq's format.
    File(PathBuf),
    Callback(Box<dyn Fn() -> BoxFuture<'static, Result<String, Cause>> + Send + Sync>),
}

/// A password that is fetched for each connection.
#[derive(Clone)]
pub(super) struct RotatingPassword {
    origin: Arc<Origin>,
    has_worked: Arc<AtomicBool>,
}

impl RotatingPassword {
    pub(super) fn new(origin: Origin) -> Self {
        Self { origin: Arc::new(origin), has_worked: Arc::default() }
    }

    /// Sets the password in `config`. A file is searched for the address in `configured`. If it has no password, this
    /// returns the reason, which is no error yet: the server may not ask for one.
    pub(super) async fn fill(&self, config: &mut Config, configured: &Config) -> Result<Option<String>, Cause> {
        let password = match &*self.origin {
            Origin::Callback(callback) => callback().await?,
            Origin::File(path) => {
                let path = path.clone();
                let configured = configured.clone();
                match spawn_blocking(move || read_passfile(&path, &configured)).await.map_err(Cause::temporary)? {
                    Ok(password) => password,
                    Err(why_missing) => return Ok(Some(why_missing)),
                }
            }
        };
        config.password(password);
        Ok(None)
    }

    pub(super) fn note_login(&self) {
        self.has_worked.store(true, Relaxed);
    }

    /// After the first login, a rejection usually means that the server or the password's origin has changed first.
    pub(super) fn may_be_rotating(&self) -> bool {
        self.has_worked.load(Relaxed)
    }
}
