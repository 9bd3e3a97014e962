//! A source's position without its type.

use std::{any::Any, fmt, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

use super::{Erased, typed};
use crate::connector::{
    Source,
    position::{PositionError, decode_position, encode_position},
};

/// Reads a stored position of one source type.
pub(crate) type PositionDecoder = fn(&[u8]) -> Result<Position, PositionError>;

#[derive(Clone)]
pub(crate) struct Position(Arc<dyn AnyPosition>);

trait AnyPosition: Send + Sync {
    fn value(&self) -> &dyn Any;
    fn debug(&self) -> &dyn fmt::Debug;
    fn equals(&self, other: &Position) -> bool;
    fn encode(&self) -> Result<Vec<u8>, PositionError>;
}

impl<P: Serialize + DeserializeOwned + PartialEq + fmt::Debug + Send + Sync + 'static> AnyPosition for Erased<P> {
    fn value(&self) -> &dyn Any {
        &self.0
    }

    fn debug(&self) -> &dyn fmt::Debug {
        &self.0
    }

    fn equals(&self, other: &Position) -> bool {
        self.0 == *other.typed()
    }

    fn encode(&self) -> Result<Vec<u8>, PositionError> {
        encode_position(&self.0)
    }
}

impl Position {
    pub(crate) fn new<P>(position: P) -> Self
    where
        P: Serialize + DeserializeOwned + PartialEq + fmt::Debug + Send + Sync + 'static,
    {
        Self(Arc::new(Erased(position)))
    }

    pub(crate) fn decoder<Src: Source>() -> PositionDecoder {
        |bytes| decode_position::<Src::Position>(bytes).map(Self::new)
    }

    pub(crate) fn typed<P: 'static>(&self) -> &P {
        typed(self.0.value())
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, PositionError> {
        self.0.encode()
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.debug().fmt(f)
    }
}

impl PartialEq for Position {
    fn eq(&self, other: &Self) -> bool {
        self.0.equals(other)
    }
}
