//! The clients that all sinks on one `Brokers` share, such as a job's output and its dead letters. Each costs four
//! threads, and closes with its last user.

use std::{
    any::Any,
    convert::Infallible,
    sync::{Arc, Weak},
};

use crate::mutex::Mutex;

#[derive(Default)]
pub(crate) struct SharedClients {
    pub(crate) plain: Slot,
    pub(crate) readers: Slot,
    pub(crate) admin: Slot,
}

/// Refers to one client. Its type is erased, so that `Brokers` does not depend on the sink.
#[derive(Default)]
pub(crate) struct Slot(Mutex<Option<Weak<dyn Any + Send + Sync>>>);

impl Slot {
    pub(crate) fn get_or<T: Any + Send + Sync>(&self, create: impl FnOnce() -> T) -> Arc<T> {
        let Ok(client) = self.get_or_try::<T, Infallible>(|| Ok(create()));
        client
    }

    pub(crate) fn get_or_try<T: Any + Send + Sync, E>(
        &self,
        create: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        let mut slot = self.0.lock();
        if let Some(Ok(client)) = slot.as_ref().and_then(Weak::upgrade).map(Arc::downcast) {
            return Ok(client);
        }
        let client = Arc::new(create()?);
        *slot = Some(Arc::<T>::downgrade(&client));
        Ok(client)
    }
}
