//! Fuzzes the parsers of the HTTP headers with which a client detects that the coordinator's store was replaced.
//!
//! - `Ratified-Store` has the store's id, and how often the store, or each of its partitions, has been loaded.
//! - `Ratified-Load` has the random nonce of the current load.
//! - `Ratified-Known` has the store and the load that the client last saw.

use std::{fmt::Display, str::FromStr};

use ratified_protocol::{KnownStore, LoadNonce, StoreId};

/// Parses the input as the value of each header.
pub fn names(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    parse_canonical::<LoadNonce>(text);
    if let Some(id) = parse_canonical::<StoreId>(text) {
        let parts: Vec<_> = id.parts().collect();
        assert!(
            parts.iter().map(|(partition, _)| *partition).is_sorted_by(|earlier, later| earlier < later),
            "partitions repeat or are out of order"
        );
        assert_eq!(parts.iter().map(|(_, load_count)| *load_count).max(), Some(id.max_load_count()));
        assert!(!text.contains(['+', ' ']) && text.bytes().all(|byte| !byte.is_ascii_uppercase()));
    }
    if let Some(known) = parse_canonical::<KnownStore>(text) {
        assert_eq!(known.store.parts().count(), 1, "one nonce for several loads");
        assert_eq!(format!("{}.{}", known.store, known.nonce), text);
    }
}

/// Parses the text, and checks that an accepted value prints as exactly that text.
fn parse_canonical<T: FromStr + Display>(text: &str) -> Option<T> {
    let parsed = text.parse::<T>().ok()?;
    assert_eq!(parsed.to_string(), text, "the value has two spellings");
    Some(parsed)
}

/// Returns a value of each header, for stores with and without partitions.
pub fn name_seeds() -> Vec<Vec<u8>> {
    [
        "09090909-0909-0909-0909-090909090909.3",
        "09090909-0909-0909-0909-090909090909.0:3,7:18446744073709551615,12:1",
        "6ba7b8109dad41d180b400c04fd430c8",
        "09090909-0909-0909-0909-090909090909.3.6ba7b8109dad41d180b400c04fd430c8",
        "09090909-0909-0909-0909-090909090909.7:3.6ba7b8109dad41d180b400c04fd430c8",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
