//! The lanes of a process, by coordinator.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use super::CallQueues;

static BY_COORDINATOR: Mutex<BTreeMap<String, Weak<CallQueues>>> = Mutex::new(BTreeMap::new());

/// The lanes of this way to a coordinator, its base URL and whom is trusted, shared by all that go it.
pub(super) fn shared_queues(way: &str) -> Arc<CallQueues> {
    let mut all = BY_COORDINATOR.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(lanes) = all.get(way).and_then(Weak::upgrade) {
        return lanes;
    }
    all.retain(|_, lanes| lanes.strong_count() > 0);
    let lanes = Arc::new(CallQueues::default());
    all.insert(way.to_owned(), Arc::downgrade(&lanes));
    lanes
}
