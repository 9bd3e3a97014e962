//! Prepares an error for being stored or shown: without credentials, and of a limited length.
//!
//! Foreign errors enter the SDK as a `Cause`, whose `Display` calls [`redacted`]. That covers logs and returned errors.
//! Code that stores an error, or shows one that is a plain string, calls it too.

use std::fmt::Display;

use ratified_protocol::Escaped;
pub(crate) use ratified_protocol::{masked_cursor, redacted};

/// The limit for a dead letter's reason and for a job's last stop.
pub(crate) const MAX_STORED_BYTES: usize = 2000;
pub(crate) const MAX_SHOWN_BYTES: usize = 16 << 10;

/// A value for a log line or a terminal, with its line ends and other control characters escaped.
pub fn escaped(value: impl Display) -> String {
    Escaped(&value.to_string()).to_string()
}
