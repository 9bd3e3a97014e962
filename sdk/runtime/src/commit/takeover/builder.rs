//! The configuration of a sink, without its types.

use std::{
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use ratified_protocol::{Epoch, Generation, LastCommitted, ShortText, TimeoutMs, TxnId};
use tokio::time::Instant;

use super::{Authority, ClientOpener, Repair};
use crate::{
    backoff::{RetryDelays, RetryLimit},
    commit::{
        destination::{Destination, Status, sink_call},
        error::Result,
        formats::Action,
        policy::{AcceptedLosses, Observer},
        write::WriteSettings,
    },
    connector::erased::DynSink,
    ids::this_process,
    pending::PendingStore,
};

#[derive(Clone)]
pub(crate) struct DynSinkBuilder {
    pub(crate) sink: Arc<dyn DynSink>,
    pub(crate) authority: Arc<dyn Authority>,
    pub(crate) pending: Arc<dyn PendingStore>,
    pub(crate) settings: Settings,
}

impl DynSinkBuilder {
    /// Connects the sink's committer. This sends no request to the authority.
    pub(crate) async fn connect(&self) -> Result<Arc<Destination>> {
        let Self { sink, settings, .. } = self;
        let committer =
            sink_call("sink.committer", settings.delays, settings.open_limit(), || sink.committer()).await?;
        Ok(Arc::new(Destination {
            committer,
            status: Status::default(),
            owner: settings.owner.clone(),
            accepted_losses: settings.accepted_losses.clone(),
            delays: settings.delays,
            targets: sink.capabilities().targets,
            allows_new_targets: settings.allows_new_targets,
            system: settings.system.get().copied(),
        }))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) owner: ShortText,
    pub(crate) generation: Option<Generation>,
    pub(crate) timeout: TimeoutMs,
    pub(crate) open_deadline: Duration,
    pub(crate) close_deadline: Duration,
    pub(crate) delays: RetryDelays,
    pub(crate) batch_records: usize,
    pub(crate) max_pending: usize,
    pub(crate) first_start: bool,
    pub(crate) commits_directly: bool,
    /// Keeps the open transaction's records, to name the one that the sink rejects. A job does that itself.
    pub(crate) keeps_records: bool,
    pub(crate) accept_unknown_data: bool,
    pub(crate) accepted_through: Option<TxnId>, // Unknown output up to this transaction does not stop `open`.
    pub(crate) accepted_losses: AcceptedLosses,
    /// Adds a condition to the takeover. Without one, the last `open` wins.
    pub(crate) opener: Option<Arc<dyn ClientOpener>>,
    pub(crate) observer: Observer,
    /// Set if an operator's command opens the client. It is recorded with the next commit.
    pub(crate) action: Option<Action>,
    pub(crate) repair: Option<Repair>, // Makes `open` resolve a difference from the destination, instead of failing.
    /// The coordinator from which a job moves its state into the destination.
    pub(crate) earlier_authority: Option<Arc<dyn Authority>>,
    /// The sink whose destination had the state before this one's.
    pub(crate) earlier_sink: Option<Arc<dyn DynSink>>,
    /// Set while the job moves its state from one of those two.
    pub(crate) imported: Option<Imported>,
    /// Shared by all attempts and splits of a job.
    pub(crate) has_warned_of_claims: Arc<AtomicBool>,
    /// The checksum of the destination's id, once a client of a shared coordinator has looked it up.
    pub(crate) system: Arc<OnceLock<u32>>,
    /// The program says where a job without a position starts, so earlier output does not stop it.
    pub(crate) has_stated_start: bool,
    pub(crate) allows_new_targets: bool, // The job may continue although it keeps none of its earlier targets.
    /// An inspection expects the commits of an engine, which have no position.
    pub(crate) inspects_engine: bool,
}

impl Settings {
    pub(crate) fn open_limit(&self) -> RetryLimit {
        RetryLimit::Until(Instant::now() + self.open_deadline)
    }

    pub(crate) fn drop_accepted<'a>(&self, lists: impl IntoIterator<Item = &'a mut Vec<TxnId>>) {
        for ids in lists {
            ids.retain(|id| Some(*id) > self.accepted_through);
        }
    }

    pub(crate) fn for_writing(&self) -> WriteSettings {
        WriteSettings {
            timeout: self.timeout,
            open_deadline: self.open_deadline,
            close_deadline: self.close_deadline,
            batch_records: self.batch_records,
            max_pending: self.max_pending,
            commits_directly: self.commits_directly,
            keeps_records: self.keeps_records,
        }
    }

    /// Whether a command or an operator has already checked that the stored state belongs to this job.
    pub(crate) fn is_origin_checked(&self) -> bool {
        self.action.is_some() || self.repair.is_some() || self.accept_unknown_data
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            owner: ShortText::try_from(this_process()).unwrap_or_default(),
            generation: None,
            timeout: TimeoutMs::DEFAULT,
            open_deadline: Duration::from_secs(60),
            close_deadline: Duration::from_secs(30),
            delays: RetryDelays::default(),
            batch_records: 512,
            max_pending: 16,
            first_start: false,
            commits_directly: false,
            keeps_records: false,
            accept_unknown_data: false,
            accepted_through: None,
            accepted_losses: AcceptedLosses::default(),
            opener: None,
            action: None,
            repair: None,
            earlier_authority: None,
            earlier_sink: None,
            imported: None,
            has_warned_of_claims: Arc::default(),
            system: Arc::default(),
            has_stated_start: false,
            allows_new_targets: false,
            inspects_engine: false,
            observer: Observer::default(),
        }
    }
}

/// The state that a job brings from its coordinator.
#[derive(Debug, Clone)]
pub(crate) struct Imported {
    pub(crate) epoch: Epoch,
    pub(crate) last: LastCommitted,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_is_not_named_is_host_and_process() {
        let owner = Settings::default().owner.to_string();
        let (host, process) = owner.rsplit_once(':').unwrap();
        assert!(!host.is_empty() && host.trim() == host, "{owner:?}");
        assert_eq!(process, std::process::id().to_string());
    }
}
