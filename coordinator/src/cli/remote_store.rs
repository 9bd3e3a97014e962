//! Directs `move` and `accept-restore` to etcd or PostgreSQL.

#[cfg(feature = "postgres")]
use ratified_coordinator::migration::postgres;
use ratified_coordinator::{
    Config, StoreKind,
    migration::{self, Accepted, MoveError, Moved, ProgressCallback},
    print_exit_message,
};
use tokio::runtime::Runtime;

/// `store` decides. If it names the data directory, the remote store is the one that has an address.
pub(super) fn is_postgres(config: &Config) -> bool {
    let is_etcd = config.store == StoreKind::Etcd || !config.etcd.endpoints.is_empty();
    config.postgres.enabled || (!is_etcd && !config.postgres.url.is_empty())
}

pub(super) fn to_postgres(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    announce(config)?;
    postgres::from_dir(config, tell)
}

pub(super) fn to_dir(config: &Config, runtime: &Runtime, tell: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    if !is_postgres(config) {
        return runtime.block_on(migration::to_dir(config, tell));
    }
    announce(config)?;
    postgres::to_dir(config, tell)
}

pub(super) fn accept_restore(
    config: &Config,
    runtime: &Runtime,
    tell: &mut ProgressCallback<'_>,
) -> Result<Accepted, MoveError> {
    if !is_postgres(config) {
        return runtime.block_on(migration::accept_restore(config, tell));
    }
    announce(config)?;
    postgres::accept_restore(config, tell)
}

/// Fails in a build without the PostgreSQL store.
fn announce(config: &Config) -> Result<(), MoveError> {
    config.postgres.check()?;
    print_exit_message(&format!(
        "ratifyd: using PostgreSQL; waiting up to {} ms if it is unavailable",
        config.storage_timeout_ms
    ));
    Ok(())
}

/// Never reached, because [`announce`] fails first.
#[cfg(not(feature = "postgres"))]
mod postgres {
    pub(super) use self::{unsupported as accept_restore, unsupported as from_dir, unsupported as to_dir};
    use super::{Config, MoveError, ProgressCallback};

    pub(crate) fn unsupported<T>(_: &Config, _: &mut ProgressCallback<'_>) -> Result<T, MoveError> {
        Err(MoveError::Refused("this build has no PostgreSQL store".to_owned()))
    }
}
