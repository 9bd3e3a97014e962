//! Serde helpers for the protocol's JSON. They depend on none of the protocol's types.
//!
//! * `maybe_known.rs`: an enum value in a response, which a newer coordinator may have added.
//! * `unique_keys.rs`: rejects an object with a duplicate key.
//! * `bounded.rs`: stops parsing an array at its limit.
//! * `from_str.rs`: parses a string without copying it.

mod bounded;
mod from_str;
mod maybe_known;
mod unique_keys;

pub use self::maybe_known::{MaybeKnown, WireEnum};
pub(crate) use self::{
    bounded::{TOO_LARGE, bounded_vec},
    from_str::deserialize_from_str,
    unique_keys::{Strict, UniqueStringMap},
};
