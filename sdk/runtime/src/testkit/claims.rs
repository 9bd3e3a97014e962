//! Checks a sink's claims: the records by which a job notices a second copy of itself.

use super::{
    Failure, SinkHarness, Verdict,
    scene::{CLIENT, Scene},
};
use crate::connector::{ClaimStore, SinkCommitter};

pub(super) const CHECK: &str = "claims_are_shared_and_apart_from_the_output";
/// It begins with `CLIENT`, to catch a store that selects a client's keys by prefix.
const OTHER_CLIENT: &str = "testkit.sink.01";
const LARGEST_VALUE: usize = 100 << 10;

/// The [claims](SinkCommitter::claims) of a client are shared by all instances, and are apart from its output and from
/// other clients. Skipped if the sink has none.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn claims_are_shared_and_apart_from_the_output<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, CHECK).await?;
    let first = scene.process().await?;
    let second = scene.process().await?;
    let client = scene.client(CLIENT)?;
    let written = first.committer.claims(&client);
    let read = second.committer.claims(&client);
    let others = second.committer.claims(&scene.client(OTHER_CLIENT)?);
    let long_key = "k".repeat(100);
    let large = (0..=u8::MAX).cycle().take(LARGEST_VALUE).collect::<Vec<_>>();
    for ((written, read), other) in written.iter().zip(&read).zip(&others) {
        let written = written.store();
        let read = read.store();
        expect(&scene, read, "before the first put", &[]).await?;
        for (key, value) in [("a_1-b", &b"replaced"[..]), ("a_1-b", b""), ("gone", b"x"), (&long_key, &large)] {
            scene.ok("put", written.put(key, value).await)?;
        }
        for _ in 0..2 {
            scene.ok("delete", read.delete("gone").await)?;
        }
        for store in [read, written] {
            expect(&scene, store, "after another instance's changes", &[("a_1-b", b""), (&long_key, &large)]).await?;
        }
        expect(&scene, other.store(), "for another client", &[]).await?;
    }
    if written.is_empty() {
        return Ok(Verdict::Skipped);
    }
    scene.expect_staged(&second, "after claims were written", CLIENT, &[]).await?;
    let mut process = scene.process().await?;
    let staged = scene.stage(&mut process, &[1]).await?;
    scene.commit(&process, &staged).await?;
    for claims in &read {
        expect(&scene, claims.store(), "after a commit", &[("a_1-b", b""), (&long_key, &large)]).await?;
    }
    scene.expect_visible("after claims were written", &[1]).await.map(|()| Verdict::Held)
}

async fn expect<H: SinkHarness>(
    scene: &Scene<'_, H>,
    store: &dyn ClaimStore,
    when: &str,
    expected: &[(&str, &[u8])],
) -> Result<(), Failure> {
    let mut keys = scene.ok("list", store.list().await)?;
    keys.sort_unstable();
    if !keys.iter().eq(expected.iter().map(|(key, _)| key)) {
        return Err(scene.failure(format!("{when}, the claims have the keys {keys:?}")));
    }
    for (key, value) in expected.iter().map(|(key, value)| (*key, Some(*value))).chain([("gone", None)]) {
        if scene.ok("get", store.get(key).await)?.as_deref() != value {
            return Err(scene.failure(format!("{when}, the claim {key} has another value")));
        }
    }
    Ok(())
}
