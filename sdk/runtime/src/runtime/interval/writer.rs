//! The sink's writer, which either stages or commits directly.

use sync_wrapper::SyncWrapper;

use super::{Intervals, Sealed};
use crate::{
    beginning::beginning,
    connector::{
        Decider,
        erased::{DynSink, DynWriter},
    },
    error::SinkError,
    retry::Limit,
    runtime::{builder::Settings, env::Env, error::RuntimeError},
};

const CALL: &str = "sink.writer";
/// The name shares each payload with the handle and the position.
const MAX_NAME_BYTES: usize = 200;

pub(crate) struct Writer {
    pub(super) inner: SyncWrapper<Box<dyn DynWriter>>,
    pub(super) decider: Option<String>,
}

impl Writer {
    pub(crate) async fn create(
        env: &Env,
        sink: &dyn DynSink,
        settings: &Settings,
        limit: Limit,
    ) -> Result<Self, RuntimeError> {
        if settings.commits_directly
            && let Some(Decider { writer, name }) = env.sink_call(CALL, limit, || sink.direct_writer()).await?
        {
            return Ok(Self {
                inner: SyncWrapper::new(writer),
                decider: Some(beginning(&name, MAX_NAME_BYTES).to_owned()),
            });
        }
        let writer = env.sink_call(CALL, limit, || sink.writer()).await?;
        Ok(Self { inner: SyncWrapper::new(writer), decider: None })
    }
}

impl Intervals {
    /// Rolls back whatever the writer holds open. The next transaction gets a new one.
    pub(crate) fn drop_writer(&mut self) {
        (self.writer, self.counted_bytes) = (None, 0);
    }

    pub(crate) async fn decide_in_sink(&mut self, sealed: &Sealed) -> Result<(), SinkError> {
        let writer = self.writer.as_mut().ok_or_else(|| SinkError::determinate("the writer was closed"))?;
        writer.get_mut().decide(&sealed.txn, &sealed.handle).await
    }
}
