//! The name of a lane, and its stored text form: `l.<client>` or `c.<consumer>`.

use std::{fmt, str::FromStr};

use ratified_protocol::ClientName;
use thiserror::Error;

/// Names a lane: the frames of one client or named consumer. Each append is conditional on the lane's last frame.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LaneName {
    /// The lane that holds a client's messages and its commit and abort markers.
    Client(ClientName),
    /// The lane that records how far a named consumer has read.
    Consumer(ClientName),
}

impl LaneName {
    /// Returns the name of the client or consumer.
    pub const fn name(&self) -> &ClientName {
        match self {
            Self::Client(name) | Self::Consumer(name) => name,
        }
    }
}

/// The text is not a valid lane name.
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
    fn lane_names_round_trip_and_distinguish_clients_from_consumers() {
        let client = LaneName::Client("orders.1".parse().unwrap());
        let consumer = LaneName::Consumer("orders.1".parse().unwrap());
        assert_eq!((client.to_string().as_str(), consumer.to_string().as_str()), ("l.orders.1", "c.orders.1"));
        assert_eq!(("l.orders.1".parse(), "c.orders.1".parse()), (Ok(client), Ok(consumer)));
        for invalid in ["", "l", "l.", "x.a", "orders.1", "l..a"] {
            assert_eq!(invalid.parse::<LaneName>(), Err(LaneError), "{invalid:?}");
        }
    }
}
