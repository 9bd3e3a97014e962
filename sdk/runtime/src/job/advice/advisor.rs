//! Carries the facts about a stop from where the source is at hand to where the message is built.

use std::sync::{Arc, Mutex, PoisonError};

use ratified_protocol::ClientName;
use tokio::time::timeout;

use super::{
    diagnosis::{REQUEST_TIMEOUT, diagnose, stop_of},
    explain,
    remedy::{Facts, Stop},
};
use crate::{
    boxed::boxed,
    connector::erased::DynSource,
    job::{JobError, definition::Definition},
};

pub(in crate::job) struct Advisor {
    job: Arc<Definition>,
    /// The stop that was examined last.
    examined: Mutex<Option<(Option<Stop>, Facts)>>,
}

impl Advisor {
    pub(in crate::job) fn new(job: Arc<Definition>) -> Self {
        Self { job, examined: Mutex::default() }
    }

    /// Keeps the facts about an error, and returns the error.
    pub(in crate::job) async fn examine(
        &self,
        error: JobError,
        client: &ClientName,
        mut source: Option<&mut dyn DynSource>,
    ) -> JobError {
        let lent = source.as_deref_mut().map(|source| source as &mut dyn DynSource);
        let mut facts = boxed(diagnose(&self.job, &error, client, lent)).await;
        // Only asked if a remedy depends on it, because the source may have to connect.
        if let Some(source) = source
            && explain(&error, &facts).needs_relocate()
        {
            facts.lacks_relocate = timeout(REQUEST_TIMEOUT, source.lacks_relocate()).await.unwrap_or(false);
        }
        if stop_of(&error).is_some() || facts.lacks_relocate {
            *self.examined.lock().unwrap_or_else(PoisonError::into_inner) = Some((stop_of(&error), facts));
        }
        error
    }

    /// The facts that `examine` has kept, or else those that need no source.
    pub(in crate::job) async fn facts_of(&self, error: &JobError) -> Facts {
        let examined = self.examined.lock().unwrap_or_else(PoisonError::into_inner).take();
        match examined {
            Some((stop, facts)) if stop == stop_of(error) => facts,
            _ => boxed(diagnose(&self.job, error, &self.job.name, None)).await,
        }
    }
}
