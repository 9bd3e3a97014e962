//! Module paths of earlier releases.

/// The same items as [`migration`](crate::migration).
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod moving {
    pub use crate::migration::*;
}
