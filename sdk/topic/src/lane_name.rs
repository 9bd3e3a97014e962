//! Whose frames belong together.

use std::{fmt, str::FromStr};

use ratified_protocol::ClientName;
use thiserror::Error;

/// The frames of one client or named consumer. Each append is conditional on the lane's last frame.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LaneName {
    /// A client's messages and outcomes.
    Client(ClientName),
    /// How far a consumer has read.
    Consumer(ClientName),
}

impl LaneName {
    /// The name without its kind.
    pub const fn name(&self) -> &ClientName {
        match self {
            Self::Client(name) | Self::Consumer(name) => name,
        }
    }
}

/// A text that names no lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a lane is named `l.<client>` or `c.<consumer>`")]
pub struct LaneError;

impl fmt::Display for LaneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(name) => write!(f, "l.{name}"),
            Self::Consumer(name) => write!(f, "c.{name}"),
        }
    }
}

impl FromStr for LaneName {
    type Err = LaneError;

    fn from_str(text: &str) -> Result<Self, LaneError> {
        let (kind, name) = text.split_once('.').ok_or(LaneError)?;
        let name = name.parse().map_err(|_| LaneError)?;
        match kind {
            "l" => Ok(Self::Client(name)),
            "c" => Ok(Self::Consumer(name)),
            _ => Err(LaneError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_is_read_back_from_its_text_and_a_consumer_is_no_client() {
        let client = LaneName::Client("orders.1".parse().unwrap());
        let consumer = LaneName::Consumer("orders.1".parse().unwrap());
        assert_eq!((client.to_string().as_str(), consumer.to_string().as_str()), ("l.orders.1", "c.orders.1"));
        assert_eq!(("l.orders.1".parse(), "c.orders.1".parse()), (Ok(client), Ok(consumer)));
        for wrong in ["", "l", "l.", "x.a", "orders.1", "l..a"] {
            assert_eq!(wrong.parse::<LaneName>(), Err(LaneError), "{wrong:?}");
        }
    }
}
