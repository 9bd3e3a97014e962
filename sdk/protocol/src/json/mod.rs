//! Serde helpers for the protocol's JSON. They depend on none of the protocol's types.

mod bounded;
mod from_str;
mod maybe_known;
mod unique_keys;

pub use self::maybe_known::{MaybeKnown, WireEnum};
pub(crate) use self::{
    bounded::{TOO_LARGE, bounded_vec},
    from_str::{deserialize_from_str, impl_string_conversions},
    maybe_known::impl_wire_enum,
    unique_keys::{Strict, UniqueStringMap},
};
