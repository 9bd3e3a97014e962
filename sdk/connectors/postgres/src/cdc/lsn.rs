//! Log sequence numbers.

use std::{fmt, str::FromStr};

use ratified_runtime::Cause;
use serde::{Deserialize, Serialize};

/// A position in the write-ahead log. It displays and parses as in PostgreSQL: `16/B374D848`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lsn(pub(super) u64);

impl Lsn {
    /// The offset in bytes.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&pg_walstream::format_lsn(self.0))
    }
}

impl FromStr for Lsn {
    type Err = Cause;

    fn from_str(text: &str) -> Result<Self, Cause> {
        pg_walstream::parse_lsn(text).map(Self).map_err(Cause::new)
    }
}
