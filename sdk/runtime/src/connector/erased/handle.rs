//! A sink's handle without its type.

use std::any::Any;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};

use super::{matched, typed};

pub(crate) struct Handle(Box<dyn AnyHandle>);

pub(crate) trait AnyHandle: Any + Send + Sync {
    fn to_json(&self) -> serde_json::Result<Box<RawValue>>;
    /// Decodes another handle of this type.
    fn decode_like(&self, json: &[u8]) -> serde_json::Result<Handle>;
    fn equals(&self, other: &dyn Any) -> bool;
    fn duplicate(&self) -> Handle;
}

impl<H: Serialize + DeserializeOwned + PartialEq + Clone + Send + Sync + 'static> AnyHandle for H {
    fn to_json(&self) -> serde_json::Result<Box<RawValue>> {
        to_raw_value(self)
    }

    fn decode_like(&self, json: &[u8]) -> serde_json::Result<Handle> {
        Handle::decode::<H>(json)
    }

    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }

    fn duplicate(&self) -> Handle {
        Handle::new(self.clone())
    }
}

impl Handle {
    pub(crate) fn new(handle: impl AnyHandle) -> Self {
        Self(Box::new(handle))
    }

    pub(crate) fn decode<H: AnyHandle + DeserializeOwned>(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice::<H>(json).map(Self::new)
    }

    pub(crate) fn as_dyn(&self) -> &dyn AnyHandle {
        &*self.0
    }

    pub(crate) fn is<H: 'static>(&self) -> bool {
        (self.as_dyn() as &dyn Any).is::<H>()
    }

    pub(crate) fn typed<H: 'static>(&self) -> &H {
        typed(self.as_dyn())
    }

    pub(crate) fn typed_mut<H: 'static>(&mut self) -> &mut H {
        let handle: &mut dyn Any = &mut *self.0;
        matched(handle.downcast_mut())
    }
}

impl Clone for Handle {
    fn clone(&self) -> Self {
        self.as_dyn().duplicate()
    }
}

impl PartialEq for Handle {
    fn eq(&self, other: &Self) -> bool {
        self.as_dyn().equals(other.as_dyn())
    }
}
