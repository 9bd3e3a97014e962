//! The headers with which a client and the coordinator detect that the coordinator's database, the *store*, was
//! restored from an older copy.
//!
//! The load count alone is not enough. For example, a client has seen load 5. The store is rolled back to load 4 and
//! started again, so it is at load 5 once more. Only the different nonce reveals that it may have lost commits.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::StoreId;
use crate::{ids::IdError, json::impl_string_conversions};

/// The response header that carries the [`StoreId`], once the store is loaded.
pub const STORE_HEADER: &str = "ratified-store";
/// The response header that carries the [`LoadNonce`], once the store is loaded.
pub const LOAD_HEADER: &str = "ratified-load";
/// The request header that carries the caller's [`KnownStore`].
pub const KNOWN_HEADER: &str = "ratified-known";

/// A random value generated each time a store is loaded, sent as 32 lower-case hexadecimal digits. It detects a store
/// that was rolled back and has since reached the same load count again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LoadNonce(Uuid);

impl LoadNonce {
    /// Creates a nonce from a random UUID.
    pub const fn new(uuid: Uuid) -> Self {
        Self(uuid)
    }

    /// Returns the nonce as bytes.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }
}

impl FromStr for LoadNonce {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        // `try_parse` also accepts hyphens and upper case, but a nonce must have only one spelling.
        let is_canonical = text.len() == 32 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if !is_canonical {
            return Err(IdError::LoadNonce);
        }
        Uuid::try_parse(text).map(Self).map_err(|_| IdError::LoadNonce)
    }
}

impl_string_conversions!(LoadNonce, IdError);

impl fmt::Display for LoadNonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.simple(), f)
    }
}

/// The store load that a client last saw, sent as `Ratified-Known: <storeId>.<nonce>`. A store whose history does not
/// contain that load returns 409 `STORE_CHANGED`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KnownStore {
    /// The store, or one partition of it, and its load count.
    pub store: StoreId,
    /// The nonce of that load.
    pub nonce: LoadNonce,
}

impl FromStr for KnownStore {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let (store, nonce) = text.rsplit_once('.').ok_or(IdError::KnownStore)?;
        let store: StoreId = store.parse().map_err(|_| IdError::KnownStore)?;
        let nonce: LoadNonce = nonce.parse().map_err(|_| IdError::KnownStore)?;
        // A nonce belongs to one load, so the id cannot list several partitions.
        if store.parts().count() == 1 { Ok(Self { store, nonce }) } else { Err(IdError::KnownStore) }
    }
}

impl_string_conversions!(KnownStore, IdError);

impl fmt::Display for KnownStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.store, self.nonce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "6ba7b8109dad41d180b400c04fd430c8";

    #[test]
    fn nonce_accepts_only_32_lower_case_hex_digits() {
        assert_eq!(NONCE.parse::<LoadNonce>().map(|n| n.to_string()), Ok(NONCE.to_owned()));
        for invalid in ["", "6BA7B8109DAD41D180B400C04FD430C8", "6ba7b810-9dad-41d1-80b4-00c04fd430c8", &NONCE[1..]] {
            assert_eq!(invalid.parse::<LoadNonce>(), Err(IdError::LoadNonce), "{invalid}");
        }
    }

    #[test]
    fn known_store_needs_one_load_and_its_nonce() {
        const CLUSTER: &str = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f";
        for store in [format!("{CLUSTER}.12"), format!("{CLUSTER}.3:12")] {
            let text = format!("{store}.{NONCE}");
            let known: KnownStore = text.parse().unwrap();
            assert_eq!((known.store.to_string(), known.nonce.to_string()), (store, NONCE.to_owned()));
            assert_eq!(known.to_string(), text);
        }
        let two_partitions = format!("{CLUSTER}.0:1,3:12.{NONCE}");
        for invalid in ["", NONCE, &format!("{CLUSTER}.12"), &format!("x.12.{NONCE}"), &two_partitions] {
            assert_eq!(invalid.parse::<KnownStore>(), Err(IdError::KnownStore), "{invalid}");
        }
    }
}
