//! What a transaction's flush must check in this database.
//!
//! A flush runs the deferred constraints, and must report a violation while the job can still search for the record. In
//! a database without such constraints, it can share a request with the commit.
//!
//! It also compares settings with those of the pool's sessions, to notice [state that records share](crate::sharing).

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ratified_runtime::SinkError;
use tokio::time::Instant;

use crate::{Driver, control::Control, statements::Statements as _};

/// The search reads whole catalog tables, so it is not part of every commit.
const VALID_FOR: Duration = Duration::from_secs(10);
/// In a large catalog, it takes at most this part of the time.
const TIME_DIVISOR: u32 = 100;

#[derive(Debug)]
pub(crate) struct Survey {
    /// The database has deferrable constraints, or that is unknown. The flush then needs a request of its own.
    pub(crate) may_defer: bool,
    /// The settings that can change a result, with their values outside a handler. `None` if they are unreadable.
    pub(crate) settings: Option<Vec<[String; 2]>>,
    expires_at: Instant,
}

impl Survey {
    /// Whether the pool's sessions keep one snapshot for a transaction.
    pub(crate) fn keeps_snapshots(&self) -> bool {
        let mut settings = self.settings.iter().flatten();
        settings.any(|[name, value]| name == "default_transaction_isolation" && !value.starts_with("read "))
    }
}

#[derive(Default)]
pub(crate) struct LastSurvey(Mutex<Option<Arc<Survey>>>);

impl LastSurvey {
    pub(crate) async fn current<D: Driver>(&self, control: &Control<D>) -> Result<Arc<Survey>, SinkError> {
        let started = Instant::now();
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(last) = last.filter(|last| started < last.expires_at) {
            return Ok(last);
        }
        let mut settings = None;
        if let Some(search) = D::Dialect::survey() {
            match control.run(&search).await {
                Ok(found) => settings = Some(found.rows::<2>()),
                // An unreadable catalog must not stop the job. `may_defer` is then true, which is the safe choice.
                Err(SinkError::Rejected(_)) => {}
                Err(outage) => return Err(outage),
            }
        }
        let deferrable = settings.as_mut().map(|rows| rows.extract_if(.., |[name, _]| name.is_empty()).count());
        let expires_at = Instant::now() + VALID_FOR.max(started.elapsed() * TIME_DIVISOR);
        let survey = Arc::new(Survey { may_defer: deferrable != Some(0), settings, expires_at });
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(survey.clone());
        Ok(survey)
    }
}
