//! Wrappers: a method that is not forwarded falls back to its default, and the compiler does not notice.

use std::fmt::Display;

use ratified_protocol::Epoch;

use super::{
    Failure, Verdict,
    probe::{Probe, STAGED_BYTES},
    scene::CLIENT,
};
use crate::{SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext, ids::IdSource};

/// Each optional method or capability, and whether the wrapper kept it.
type Findings = Vec<(&'static str, bool)>;

/// A wrapper keeps the capabilities and the optional methods of its inner sink. It may add places of its own.
///
/// `wrap` puts the wrapper around a [`Probe`]. `record` creates a record that the wrapper passes on.
///
/// # Errors
/// A [`Failure`] that lists everything that the wrapper drops, or the call that failed.
pub async fn wrapper_keeps_optional_methods<R: Send + 'static, W: TwoPhaseSink>(
    wrap: impl FnOnce(Probe<R>) -> W,
    record: impl Fn() -> W::Record,
) -> Result<Verdict, Failure> {
    let probe = Probe::new();
    let sink = wrap(probe.clone());
    let (inner, outer) = (TwoPhaseSink::capabilities(&probe), sink.capabilities());
    let mut findings = vec![
        ("places", inner.places.iter().all(|place| outer.places.contains(place))),
        ("is_ordered", outer.is_ordered),
        ("checkpoint_hint", outer.checkpoint_hint == inner.checkpoint_hint),
        ("record_size", sink.record_size(&record()).is_some()),
    ];
    let id = ok("generate an id", IdSource::above([]).draw())?;
    let txn = TxnContext::new(ok("client name", CLIENT.parse())?, id, Epoch::FIRST);
    let committer = ok("committer", sink.committer().await)?;
    ok("fence", committer.fence(&txn.client, txn.epoch).await)?;
    let listed = ok("list_visible", committer.list_visible(&txn.client).await)?;
    findings.push(("fence", probe.received("fence")));
    findings.push(("claims", !committer.claims(&txn.client).is_empty()));
    findings.push(("list_visible", probe.received("list_visible") && listed.is_some()));

    let mut writer = ok("writer", sink.writer().await)?;
    let mut handle = ok("begin", writer.begin(&txn).await)?;
    findings.extend(of_writer(&probe, &mut writer, &txn, &mut handle, record).await?);
    ok("pre_commit", writer.pre_commit(&txn, &mut handle).await)?;
    let _ = ok("commit", committer.commit(&txn, &handle).await)?;
    ok("verify_committed", committer.verify_committed(&txn, Some(&handle)).await)?;
    findings.push(("verify_committed", probe.received("verify_committed")));

    let dropped: Vec<_> = findings.into_iter().filter(|(_, is_kept)| !is_kept).map(|(name, _)| name).collect();
    if dropped.is_empty() {
        return Ok(Verdict::Held);
    }
    Err(failure(format!("the wrapper drops {}; forward them, or use author::Wrapped", dropped.join(", "))))
}

async fn of_writer<R, W: SinkWriter>(
    probe: &Probe<R>,
    writer: &mut W,
    txn: &TxnContext,
    handle: &mut W::Handle,
    record: impl Fn() -> W::Record,
) -> Result<Findings, Failure> {
    let capabilities = writer.capabilities();
    ok("check_record", writer.check_record(&record()))?;
    let mut borrowed = vec![record()];
    ok("write_borrowed", writer.write_borrowed(txn, handle, &mut borrowed).await)?;
    ok("try_write", writer.try_write(txn, handle, &mut vec![record()]).await.and_then(|inner| inner))?;
    let is_undone = writer.undo_write(txn, handle).await.is_ok();
    Ok(vec![
        ("can_undo", capabilities.can_undo),
        ("reads_earlier_commits", capabilities.reads_earlier_commits),
        ("check_record", probe.received("check_record")),
        ("write_borrowed", borrowed.len() == 1),
        ("try_write", probe.received("try_write")),
        ("undo_write", is_undone && probe.received("undo_write")),
        ("is_full", writer.is_full()),
        ("staged_bytes", writer.staged_bytes() >= STAGED_BYTES),
    ])
}

fn failure(seen: String) -> Failure {
    Failure { behaviour: "wrapper_keeps_optional_methods", seen }
}

fn ok<T, E: Display>(call: &str, result: Result<T, E>) -> Result<T, Failure> {
    result.map_err(|error| failure(format!("{call}: {error}")))
}
