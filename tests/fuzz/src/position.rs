//! Fuzzes the binary encoding in which a job stores its source position with each commit.
//!
//! A position can be any serde type. The types here mean nothing, and only cover much of serde's data model.

use std::collections::BTreeMap;

use ratified_runtime::job::{decode_position, encode_position};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Place {
    Start,
    At(i64),
    Between(f32, Option<Option<char>>),
    Named { key: String, wide: i128 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Loose {
    Number(f64),
    Text(String),
    Flag(bool),
    List(Vec<Loose>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Inner {
    next: u64,
    #[serde(default)]
    unit: (),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Position {
    places: BTreeMap<(u8, String), Place>,
    loose: Loose,
    #[serde(flatten)]
    inner: Inner,
}

/// Decodes the input as a stored position.
pub fn position(data: &[u8]) {
    let Ok(decoded) = decode_position::<Position>(data) else { return };
    assert_eq!(data.first(), Some(&2), "a position of an unknown version was accepted");
    // The encoder rejects a value that would not decode to itself.
    let Ok(encoded) = encode_position(&decoded) else { return };
    assert_eq!(decode_position::<Position>(&encoded), Ok(decoded));
}

/// Returns a position that uses every variant, and a minimal one.
pub fn position_seeds() -> Vec<Vec<u8>> {
    let places = [
        Place::Start,
        Place::At(-3),
        Place::Between(f32::NEG_INFINITY, Some(None)),
        Place::Named { key: "k".to_owned(), wide: i128::MIN },
    ];
    let places = (0..).zip(places).map(|(n, place)| ((n, n.to_string()), place)).collect();
    let loose = Loose::List(vec![Loose::Number(f64::INFINITY), Loose::Text("t".to_owned()), Loose::Flag(true)]);
    let full = Position { places, loose, inner: Inner { next: u64::MAX, unit: () } };
    let empty = Position { places: BTreeMap::new(), loose: Loose::Flag(false), inner: Inner { next: 0, unit: () } };
    [full, empty].iter().map(|position| encode_position(position).expect("the seed encodes")).collect()
}
