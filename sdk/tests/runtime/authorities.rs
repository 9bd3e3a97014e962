//! The commit path under both authorities: a coordinator, and head records in the destination.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use ratified::{
    RuntimeError, SinkError, TxnContext,
    author::{Wrapped, Wrapper},
    job::NamedSink,
    prelude::*,
    spi::{MemoryHandle, MemoryStore, PendingStore as _},
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tokio::sync::oneshot;

use crate::support::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Before(SinkMethod),
    After(SinkMethod),
    /// The writer has listed the destination's records, and has yet to act on that listing.
    Verify,
}

type Trap = (Step, oneshot::Sender<oneshot::Sender<SinkError>>);

/// Holds one call of the sink.
#[derive(Clone, Default)]
struct Gate(Arc<Mutex<Option<Trap>>>);

impl Gate {
    /// Resolves when the next call reaches `step`. The call continues when the result is dropped, or fails with the
    /// error that is sent to it.
    fn hold(&self, step: Step) -> oneshot::Receiver<oneshot::Sender<SinkError>> {
        let (reached, receiver) = oneshot::channel();
        *self.0.lock().unwrap() = Some((step, reached));
        receiver
    }

    async fn pass(&self, step: Step) -> Result<(), SinkError> {
        let Some((_, reached)) = self.0.lock().unwrap().take_if(|(held, _)| *held == step) else { return Ok(()) };
        let (release, released) = oneshot::channel();
        reached.send(release).unwrap();
        released.await.map_or(Ok(()), Err)
    }
}

#[async_trait]
impl MemoryHooks<u64> for Gate {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        self.pass(Step::Before(call.method)).await
    }

    async fn after(&self, call: SinkCall<'_>, _: Option<&SinkError>) -> Result<(), SinkError> {
        self.pass(Step::After(call.method)).await
    }
}

#[async_trait]
impl Wrapper<MemorySink<u64>> for Gate {
    async fn verify_committed(
        &self,
        _: &MemorySink<u64>,
        _: &TxnContext,
        _: Option<&MemoryHandle>,
    ) -> Result<(), SinkError> {
        self.pass(Step::Verify).await
    }
}

type Gated = Wrapped<MemorySink<u64>, Gate>;

struct Scene {
    /// `None` for head records.
    coordinator: Option<World>,
    output: MemorySink<u64>,
    gate: Gate,
}

impl Scene {
    /// One scene per authority. Each has committed the row 0.
    async fn both(is_direct: bool) -> [Self; 2] {
        let scenes = [Some(World::start().await), None].map(|coordinator| Self {
            coordinator,
            output: MemorySink::new().direct_commit(is_direct),
            gate: Gate::default(),
        });
        for scene in &scenes {
            scene.resume(1).await;
        }
        scenes
    }

    fn named(&self) -> NamedSink<Gated> {
        let sink =
            JobSink::named("numbers", Wrapped::new(self.output.clone().hooks(self.gate.clone()), self.gate.clone()));
        match &self.coordinator {
            Some(world) => sink.coordinator_api(world.api()),
            None => sink.state_in_destination(),
        }
    }

    async fn open(&self) -> JobSink<Gated> {
        self.named().open().await.unwrap()
    }

    /// Opens the sink, writes the remaining rows below `end`, and checks that each is there once. Returns the position
    /// at which it has resumed.
    async fn resume(&self, end: u64) -> u64 {
        let mut sink = self.open().await;
        let start = sink.committed_position().unwrap().unwrap_or(0);
        for row in start..end {
            commit(&mut sink, row).await.unwrap();
        }
        sink.close().await.unwrap();
        assert_eq!((self.output.visible(), self.output.pending_transactions()), (Vec::from_iter(0..end), 0));
        start
    }
}

async fn commit(sink: &mut JobSink<Gated>, row: u64) -> Result<(), RuntimeError> {
    sink.write(row).await?;
    sink.commit_position(&(row + 1)).await?;
    sink.flush_commits().await
}

#[tokio::test]
async fn a_crash_keeps_a_commit_exactly_if_it_was_decided() {
    use {SinkMethod::*, Step::*};
    for (is_direct, step, resumes_at) in [
        (false, After(PreCommit), 1),
        (false, Before(Commit), 2),
        (false, After(Commit), 2),
        (true, Before(Decide), 1),
        (true, After(Decide), 2),
    ] {
        for scene in Scene::both(is_direct).await {
            let mut sink = scene.open().await;
            let reached = scene.gate.hold(step);
            let held = tokio::select! {
                held = reached => held,
                ended = commit(&mut sink, 1) => panic!("{step:?} was not reached: {ended:?}"),
            };
            drop(sink);
            assert_eq!(scene.resume(3).await, resumes_at, "{step:?}");
            drop(held);
        }
    }
}

#[tokio::test]
async fn a_direct_commit_without_a_response_gets_its_true_outcome() {
    for (step, is_committed) in [(Step::Before(SinkMethod::Decide), false), (Step::After(SinkMethod::Decide), true)] {
        for scene in Scene::both(true).await {
            let mut sink = scene.open().await;
            let reached = scene.gate.hold(step);
            let lose_response = async { reached.await.unwrap().send(SinkError::indeterminate("connection reset")) };
            let (result, _) = tokio::join!(commit(&mut sink, 1), lose_response);
            assert_eq!(
                result.as_ref().map_err(RuntimeError::is_temporary),
                if is_committed { Ok(&()) } else { Err(true) }
            );
            drop(sink);
            assert_eq!(scene.resume(3).await, 1 + u64::from(is_committed));
        }
    }
}

#[tokio::test]
async fn a_copy_that_is_replaced_after_its_last_check_cannot_report_a_commit() {
    for scene in Scene::both(false).await {
        let mut old = scene.open().await;
        old.write(1).await.unwrap();
        let reached = scene.gate.hold(Step::Verify);
        let replace = async {
            let _held = reached.await.unwrap();
            scene.resume(3).await
        };
        let (result, resumed_at) = tokio::join!(old.commit_position(&2_u64), replace);
        assert!(matches!(result, Err(RuntimeError::Fenced { .. })), "{result:?}");
        assert_eq!((resumed_at, scene.resume(4).await), (1, 3));
    }
}

#[tokio::test]
async fn a_replaced_copy_cannot_reopen() {
    for scene in Scene::both(false).await {
        let mut old = scene.open().await;
        let mut new = scene.open().await;
        let result = old.reopen().await;
        assert!(matches!(result, Err(RuntimeError::Fenced { .. })), "{result:?}");
        commit(&mut new, 1).await.unwrap();
        assert_eq!(scene.output.visible(), [0, 1]);
    }
}

#[tokio::test]
async fn a_position_without_output_survives_a_restart() {
    for scene in Scene::both(false).await {
        let mut sink = scene.open().await;
        sink.commit_position(&7_u64).await.unwrap();
        drop(sink);
        assert_eq!(scene.open().await.committed_position().unwrap(), Some(7_u64));
    }
}

#[tokio::test]
async fn a_sink_does_not_reopen_onto_a_restored_destination() {
    for scene in Scene::both(false).await {
        let mut sink = scene.open().await;
        let backup = scene.output.with_contents(|contents| contents.clone());
        commit(&mut sink, 1).await.unwrap();
        scene.output.with_contents(|contents| *contents = backup);
        let error = sink.reopen().await.unwrap_err();
        assert!(error.to_string().contains("restored or has failed over"), "{error}");
    }
}

#[tokio::test]
async fn an_id_is_in_the_pending_store_from_before_the_sink_sees_it_until_it_is_published() {
    let [scene, _] = Scene::both(false).await;
    let store = MemoryStore::new();
    let pending = store.open(&"numbers".parse().unwrap()).await.unwrap();
    let mut sink = scene.named().sink_options(|options| options.pending(store)).open().await.unwrap();
    let pending_ids = || Vec::from_iter(pending.contents().entries.into_keys());
    let reached = scene.gate.hold(Step::Before(SinkMethod::Begin));
    let observe = async {
        let _held = reached.await.unwrap();
        pending_ids()
    };
    let (result, before_begin) = tokio::join!(commit(&mut sink, 1), observe);
    result.unwrap();
    assert_eq!((before_begin, pending_ids()), (vec![sink.finished().unwrap()], Vec::new()));
}

#[tokio::test]
async fn waiting_for_the_previous_publication_does_not_use_up_a_commits_deadline() {
    let scene = Scene { coordinator: None, output: MemorySink::new(), gate: Gate::default() };
    let deadline = std::time::Duration::from_secs(5);
    let mut sink = scene.named().sink_options(move |options| options.open_deadline(deadline)).open().await.unwrap();
    let reached = scene.gate.hold(Step::Before(SinkMethod::Commit));
    sink.write(0).await.unwrap();
    sink.commit_position(&1).await.unwrap();
    let held = reached.await.unwrap();
    tokio::time::pause();
    let release = async {
        tokio::time::sleep(2 * deadline).await;
        // The deadline matters only to a call that is repeated.
        scene.output.fail_next(SinkMethod::Commit, SinkError::indeterminate("connection reset"));
        drop(held);
    };
    tokio::join!(commit(&mut sink, 1), release).0.unwrap();
    assert_eq!(scene.output.visible(), [0, 1]);
}
