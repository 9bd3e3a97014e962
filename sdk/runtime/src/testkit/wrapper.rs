//! Wrappers: a method that is not forwarded falls back to its default, and the compiler does not notice.

use std::fmt::Display;

use ratified_protocol::{Epoch, Outcome};

use super::{
    Failure, Verdict,
    probe::{Probe, STAGED_BYTES},
    scene::CLIENT,
};
use crate::{
    connector::{SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext},
    ids::IdSource,
};

/// Each method or capability, and whether the wrapper kept it.
type Findings = Vec<(&'static str, bool)>;

/// A wrapper keeps the capabilities and the `hooks` of its inner sink, and forwards every method. It may add places of
/// its own, and may leave out `record_hooks`.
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
    let findings = examine(&probe, &sink, record).await?;
    let dropped: Vec<_> = findings.into_iter().filter(|(_, is_kept)| !is_kept).map(|(name, _)| name).collect();
    if dropped.is_empty() {
        return Ok(Verdict::Held);
    }
    Err(failure(format!("the wrapper drops {}; forward them, or use author::Wrapped", dropped.join(", "))))
}

async fn examine<R: Send + 'static, W: TwoPhaseSink>(
    probe: &Probe<R>,
    sink: &W,
    record: impl Fn() -> W::Record,
) -> Result<Findings, Failure> {
    let inner = TwoPhaseSink::capabilities(probe);
    let outer = sink.capabilities();
    let mut findings = vec![
        ("places", inner.places.iter().all(|place| outer.places.contains(place))),
        ("destinations", !outer.destinations.is_empty()),
        ("is_ordered", outer.is_ordered),
        ("checkpoint_hint", outer.checkpoint_hint == inner.checkpoint_hint),
    ];
    findings.extend(sink.record_hooks().map(|hooks| ("record_size", hooks.record_size(&record()).is_some())));
    let mut ids = IdSource::above([]);
    let client = ok("client name", CLIENT.parse())?;
    let txn = TxnContext::new(client, ok("generate an id", ids.draw())?, Epoch::FIRST);
    let committer = ok("committer", sink.committer().await)?;
    findings.extend(examine_recovery(probe, &committer, &txn).await?);

    let mut writer = ok("writer", sink.writer().await)?;
    let mut handle = ok("begin", writer.begin(&txn).await)?;
    ok("write", writer.write(&txn, &mut handle, vec![record()]).await)?;
    // A wrapper may implement `write` with `write_borrowed`, or hold records back until a later call.
    let is_written = probe.received("write_borrowed");
    findings.extend(examine_writer(probe, &mut writer, &txn, &mut handle, record).await?);
    ok("pre_commit", writer.pre_commit(&txn, &mut handle).await)?;
    let _ = ok("commit", committer.commit(&txn, &handle).await)?;
    ok("verify_committed", committer.verify_committed(&txn, Some(&handle)).await)?;
    findings.push(("write", is_written || probe.received("write")));

    let aborted = TxnContext { txn_id: ok("generate an id", ids.draw())?, ..txn.clone() };
    let handle = ok("begin", writer.begin(&aborted).await)?;
    ok("abort", committer.abort(&aborted, Some(&handle)).await)?;
    let calls = ["committer", "writer", "begin", "pre_commit", "commit", "verify_committed", "abort"];
    findings.extend(calls.map(|call| (call, probe.received(call))));

    let direct = TxnContext { txn_id: ok("generate an id", ids.draw())?, ..txn };
    findings.extend(examine_direct_commit(probe, sink, writer, &committer, &direct).await?);
    Ok(findings)
}

/// The calls that open a client, and those of the repair commands.
async fn examine_recovery<R>(
    probe: &Probe<R>,
    committer: &impl SinkCommitter,
    txn: &TxnContext,
) -> Result<Findings, Failure> {
    ok("fence", committer.fence(&txn.client, txn.epoch).await)?;
    ok("list_staged", committer.list_staged(&txn.client).await)?;
    let listed = ok("list_visible", committer.list_visible(&txn.client).await)?;
    let claims = committer.claims(&txn.client);
    for claims in &claims {
        ok("forget_epoch", claims.store().forget_epoch().await)?;
        ok("forget_commits", claims.store().forget_commits().await)?;
    }
    let mut findings =
        vec![("claims", !claims.is_empty()), ("list_visible", probe.received("list_visible") && listed.is_some())];
    findings
        .extend(["fence", "list_staged", "forget_epoch", "forget_commits"].map(|call| (call, probe.received(call))));
    Ok(findings)
}

/// Uses the `staging` writer if there is no direct one, so that a missing `decide` is reported too.
async fn examine_direct_commit<R, W: TwoPhaseSink>(
    probe: &Probe<R>,
    sink: &W,
    staging: W::Writer,
    committer: &W::Committer,
    txn: &TxnContext,
) -> Result<Findings, Failure> {
    let decider = ok("direct_writer", sink.direct_writer().await)?;
    let is_direct = decider.is_some() && probe.received("direct_writer");
    let mut writer = decider.map_or(staging, |decider| decider.writer);
    let mut handle = ok("begin", writer.begin(txn).await)?;
    ok("pre_commit", writer.pre_commit(txn, &mut handle).await)?;
    let is_decided = writer.decide(txn, &handle).await.is_ok();
    let outcome = ok("settle", committer.settle(txn, &handle).await)?;
    Ok(vec![
        ("direct_writer", is_direct),
        ("decide", is_decided && probe.received("decide")),
        ("settle", outcome == Some(Outcome::Committed) && probe.received("settle")),
    ])
}

async fn examine_writer<R, W: SinkWriter>(
    probe: &Probe<R>,
    writer: &mut W,
    txn: &TxnContext,
    handle: &mut W::Handle,
    record: impl Fn() -> W::Record,
) -> Result<Findings, Failure> {
    let hooks = writer.hooks();
    let capabilities = hooks.capabilities();
    let has_hooks = capabilities.reads_earlier_commits && hooks.is_full() && hooks.staged_bytes() >= STAGED_BYTES;
    let Some(writer) = writer.record_hooks() else { return Ok(vec![("hooks", has_hooks)]) };
    ok("check_record", writer.check_record(&record()))?;
    let mut borrowed = vec![record()];
    ok("write_borrowed", writer.write_borrowed(txn, handle, &mut borrowed).await)?;
    ok("try_write", writer.try_write(txn, handle, &mut vec![record()]).await.and_then(|inner| inner))?;
    let is_undone = writer.undo_write(txn, handle).await.is_ok();
    Ok(vec![
        ("can_undo", capabilities.can_undo),
        ("hooks", has_hooks),
        ("check_record", probe.received("check_record")),
        ("write_borrowed", borrowed.len() == 1),
        ("try_write", probe.received("try_write")),
        ("undo_write", is_undone && probe.received("undo_write")),
    ])
}

fn failure(seen: String) -> Failure {
    Failure { behaviour: "wrapper_keeps_optional_methods", seen }
}

fn ok<T, E: Display>(call: &str, result: Result<T, E>) -> Result<T, Failure> {
    result.map_err(|error| failure(format!("{call}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A method that is added to the sink traits fails this test until the check covers it.
    #[tokio::test]
    async fn every_method_of_the_sink_traits_is_checked() {
        let probe = Probe::new();
        let findings = examine(&probe, &probe, || 1_u8).await.unwrap();
        let source = include_str!("../connector/sink.rs");
        let traits = &source[source.find("pub trait TwoPhaseSink").unwrap()..];
        let methods =
            traits.lines().filter_map(|line| line.trim_start().trim_start_matches("async ").strip_prefix("fn "));
        let methods: Vec<_> = methods.map(|signature| signature.split('(').next().unwrap()).collect();
        assert!(methods.contains(&"settle"));
        // `capabilities` is checked by field, and a wrapper may leave out `record_hooks`.
        let exempt = ["capabilities", "record_hooks"];
        for method in methods.into_iter().filter(|method| !exempt.contains(method)) {
            assert!(findings.contains(&(method, true)), "{method} is not checked");
        }
    }
}
