//! Chooses between etcd and PostgreSQL, the two *remote stores*, for two commands:
//!
//! - `ratifyd move` migrates the coordinator's data between a local directory and the remote store.
//! - `ratifyd accept-restore` resumes after the remote store has lost writes.
//!
//! Both commands fail with `MoveError`. The library's etcd functions are async and run on the given runtime. Its
//! PostgreSQL functions block.

#[cfg(feature = "postgres")]
use ratified_coordinator::spi::migration::postgres;
use ratified_coordinator::{
    Config, StoreKind,
    spi::{
        migration::{self, Accepted, MoveError, Moved, ProgressCallback},
        print_to_stderr,
    },
};
use tokio::runtime::Runtime;

/// Returns whether the remote store is PostgreSQL rather than etcd.
///
/// The `store` key decides. If it is `"embedded"`, the remote store is the one whose address is configured, and etcd if
/// both or neither are.
pub(super) fn is_postgres(config: &Config) -> bool {
    let is_etcd = config.store == StoreKind::Etcd || !config.etcd.endpoints.is_empty();
    config.store == StoreKind::Postgres || (!is_etcd && !config.postgres.url.is_empty())
}

pub(super) fn to_postgres(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    check_and_announce_postgres(config)?;
    postgres::from_dir(config, on_progress)
}

pub(super) fn to_dir(
    config: &Config,
    runtime: &Runtime,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    if !is_postgres(config) {
        return runtime.block_on(migration::to_dir(config, on_progress));
    }
    check_and_announce_postgres(config)?;
    postgres::to_dir(config, on_progress)
}

pub(super) fn accept_restore(
    config: &Config,
    runtime: &Runtime,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Accepted, MoveError> {
    if !is_postgres(config) {
        return runtime.block_on(migration::accept_restore(config, on_progress));
    }
    check_and_announce_postgres(config)?;
    postgres::accept_restore(config, on_progress)
}

/// Validates the PostgreSQL settings, and prints how long the command may wait for the database.
///
/// Always fails in a build without the PostgreSQL store.
fn check_and_announce_postgres(config: &Config) -> Result<(), MoveError> {
    config.postgres.check()?;
    print_to_stderr(&format!(
        "ratifyd: using PostgreSQL; waiting up to {} ms if it is unavailable",
        config.storage_timeout_ms
    ));
    Ok(())
}

/// Stubs for a build without the PostgreSQL store. They are never called, because
/// [`check_and_announce_postgres`] fails first.
#[cfg(not(feature = "postgres"))]
mod postgres {
    pub(super) use self::{unsupported as accept_restore, unsupported as from_dir, unsupported as to_dir};
    use super::{Config, MoveError, ProgressCallback};

    pub(crate) fn unsupported<T>(_: &Config, _: &mut ProgressCallback<'_>) -> Result<T, MoveError> {
        Err(MoveError::Rejected("this build has no PostgreSQL store".to_owned()))
    }
}
