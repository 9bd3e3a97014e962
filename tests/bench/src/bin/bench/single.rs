//! One call per step: begin, prepare and commit by many callers at once.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::CoordinatorApi;

use super::Opened;

pub(crate) const CALLERS: u64 = 64;

/// Callers that share a client, each with a name of its own.
pub(crate) async fn callers(client: &CoordinatorApi, prefix: &str) -> Vec<Arc<Opened>> {
    let mut callers = Vec::new();
    for at in 0..CALLERS {
        callers.push(Arc::new(Opened::new(client, format!("{prefix}.{at}")).await));
    }
    callers
}

/// Decisions per second of all callers, each one after the other, for this long.
pub(crate) async fn decide_for(callers: &[Arc<Opened>], time: Duration) -> f64 {
    let began = Instant::now();
    let tasks: Vec<_> = callers
        .iter()
        .cloned()
        .map(|caller| {
            tokio::spawn(async move {
                let mut decisions = 0_u32;
                while began.elapsed() < time {
                    caller.decide().await;
                    decisions += 1;
                }
                decisions
            })
        })
        .collect();
    let mut decisions = 0;
    for task in tasks {
        decisions += task.await.expect("a caller ends");
    }
    f64::from(decisions) / began.elapsed().as_secs_f64()
}
