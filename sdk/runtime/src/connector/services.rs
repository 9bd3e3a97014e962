//! What a sink offers to a job besides transactions. It travels in the [capabilities](super::Capabilities), which every
//! wrapper forwards.

use std::{
    fmt,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use ratified_protocol::ClientName;

use crate::{error::SinkError, job::StateStore};

type StartCheck = Arc<dyn Fn(ClientName) -> BoxFuture<'static, Result<(), SinkError>> + Send + Sync>;
type SystemId = Arc<dyn Fn() -> BoxFuture<'static, Result<Option<String>, SinkError>> + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct Services {
    pub(crate) state_store: Option<Arc<dyn Fn() -> Arc<dyn StateStore> + Send + Sync>>,
    pub(crate) start_checks: Vec<StartCheck>,
    /// `None` if the sink, or one of several, cannot identify its system.
    pub(crate) system_ids: Option<Vec<SystemId>>,
}

impl Services {
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            state_store: self.state_store.or(other.state_store),
            start_checks: [self.start_checks, other.start_checks].concat(),
            system_ids: self.system_ids.zip(other.system_ids).map(|(first, second)| [first, second].concat()),
        }
    }

    pub(crate) async fn check_start(&self, client: &ClientName) -> Result<(), SinkError> {
        for check in &self.start_checks {
            check(client.clone()).await?;
        }
        Ok(())
    }

    /// The ids of all systems, unless one is unknown.
    pub(crate) async fn identify(&self) -> Result<Option<Vec<String>>, SinkError> {
        let Some(lookups) = &self.system_ids else { return Ok(None) };
        let mut ids = Vec::new();
        for lookup in lookups {
            ids.push(lookup().await?);
        }
        Ok(ids.into_iter().collect())
    }
}

/// Functions have no value to compare.
impl PartialEq for Services {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Services {}

// Released `Capabilities` have these traits. Only the runtime calls the functions.
impl UnwindSafe for Services {}
impl RefUnwindSafe for Services {}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}
