//! What the sinks of one job know about it.

use std::{any::Any, sync::Arc};

use ratified_protocol::ClientName;

/// The job that a sink belongs to. See [`Capabilities::on_job`](super::CapabilitiesExt::on_job).
#[derive(Debug)]
pub struct JobContext {
    name: ClientName,
    shared: Vec<Arc<dyn Any + Send + Sync>>,
}

impl JobContext {
    pub(crate) const fn new(name: ClientName) -> Self {
        Self { name, shared: Vec::new() }
    }

    /// The job's name. Its partitions and its `redrive` command commit under other client names.
    pub const fn name(&self) -> &ClientName {
        &self.name
    }

    /// The job's one value of this type, through which the sinks of a connector cooperate.
    pub fn shared<T: Any + Default + Send + Sync>(&mut self) -> Arc<T> {
        if let Some(value) = self.shared.iter().find_map(|value| value.clone().downcast().ok()) {
            return value;
        }
        let value = Arc::<T>::default();
        self.shared.push(value.clone());
        value
    }
}
