//! The process-wide registry of call queues. It lets separately created `CoordinatorApi` values batch their calls to
//! the same coordinator together.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use super::CallQueues;

static REGISTRY: Mutex<BTreeMap<String, Weak<CallQueues>>> = Mutex::new(BTreeMap::new());

/// Returns the queues for `key`, which consists of a coordinator's URL and the TLS settings. They are created on first
/// use, and freed when their last user is dropped.
pub(super) fn shared_queues(key: &str) -> Arc<CallQueues> {
    let mut registry = REGISTRY.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(queues) = registry.get(key).and_then(Weak::upgrade) {
        return queues;
    }
    registry.retain(|_, queues| queues.strong_count() > 0);
    let queues = Arc::new(CallQueues::default());
    registry.insert(key.to_owned(), Arc::downgrade(&queues));
    queues
}
