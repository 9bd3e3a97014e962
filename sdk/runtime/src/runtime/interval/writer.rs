//! The sink's writer, which either stages or commits directly.

use super::{Intervals, Sealed};
use crate::{
    beginning::beginning,
    connector::{Decider, SinkWriter, TwoPhaseSink},
    error::SinkError,
    retry::Limit,
    runtime::{builder::Settings, env::Env, error::RuntimeError},
};

const CALL: &str = "sink.writer";
/// The name shares each payload with the handle and the position.
const MAX_NAME_BYTES: usize = 200;

pub(crate) struct Writer<W> {
    pub(super) inner: W,
    pub(super) decider: Option<String>,
}

impl<W: SinkWriter> Writer<W> {
    pub(crate) async fn create<S: TwoPhaseSink<Writer = W>>(
        env: &Env<S::Committer>,
        sink: &S,
        settings: &Settings,
        limit: Limit,
    ) -> Result<Self, RuntimeError> {
        if settings.commits_directly
            && let Some(Decider { writer, name }) = env.sink_call(CALL, limit, || sink.direct_writer()).await?
        {
            return Ok(Self { inner: writer, decider: Some(beginning(&name, MAX_NAME_BYTES).to_owned()) });
        }
        Ok(Self { inner: env.sink_call(CALL, limit, || sink.writer()).await?, decider: None })
    }
}

impl<S: TwoPhaseSink> Intervals<S> {
    /// Rolls back whatever the writer holds open. The next transaction gets a new one.
    pub(crate) fn drop_writer(&mut self) {
        (self.writer, self.counted_bytes) = (None, 0);
    }

    pub(crate) async fn decide_in_sink(&mut self, sealed: &Sealed<S::Handle>) -> Result<(), SinkError> {
        let writer = self.writer.as_mut().ok_or_else(|| SinkError::determinate("the writer was closed"))?;
        writer.decide(&sealed.txn, &sealed.handle).await
    }
}
