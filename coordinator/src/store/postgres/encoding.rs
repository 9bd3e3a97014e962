//! The changes of a batch as one value: a CRC-32 of the rest, then each key and value after its length. Numbers are four
//! bytes, little-endian.
//!
//! A value length of 2^32 - 1 removes the key.

use crate::store::{Change, StoreError};

/// In place of a value's length: the key is removed.
const REMOVED: u32 = u32::MAX;

/// A key, and its value unless it is removed.
pub(super) type ChangeRef<'a> = (&'a [u8], Option<&'a [u8]>);

pub(super) fn encode(changes: &[Change]) -> Result<Vec<u8>, StoreError> {
    let length = |bytes: &[u8]| {
        let length = u32::try_from(bytes.len()).ok().filter(|length| *length != REMOVED);
        length.ok_or_else(|| StoreError::rejected("write", "a record exceeds 4 GiB"))
    };
    let mut encoded = Vec::with_capacity(4 + changes.iter().map(|change| change.bytes() + 8).sum::<usize>());
    encoded.extend([0; 4]);
    for Change { key, value } in changes {
        encoded.extend(length(key)?.to_le_bytes());
        encoded.extend(key);
        encoded.extend(value.as_deref().map_or(Ok(REMOVED), length)?.to_le_bytes());
        encoded.extend(value.as_deref().unwrap_or_default());
    }
    if let Some((checksum, rest)) = encoded.split_first_chunk_mut() {
        *checksum = crc32fast::hash(rest).to_le_bytes();
    }
    Ok(encoded)
}

/// `None` if the value is damaged.
pub(super) fn decode(mut encoded: &[u8]) -> Option<Vec<ChangeRef<'_>>> {
    if take_number(&mut encoded)? != crc32fast::hash(encoded) {
        return None;
    }
    let mut changes = Vec::new();
    while !encoded.is_empty() {
        let length = take_number(&mut encoded)?;
        let key = encoded.split_off(..length as usize)?;
        let value = match take_number(&mut encoded)? {
            REMOVED => None,
            length => Some(encoded.split_off(..length as usize)?),
        };
        changes.push((key, value));
    }
    Some(changes)
}

fn take_number(bytes: &mut &[u8]) -> Option<u32> {
    bytes.split_off(..4)?.try_into().ok().map(u32::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_bytes_are_fixed_and_any_damage_is_detected() {
        let change = |key: &[u8], value: Option<&[u8]>| Change { key: key.to_vec(), value: value.map(<[u8]>::to_vec) };
        let encoded = encode(&[change(b"a", Some(b"xy")), change(b"b", None), change(b"c", Some(b""))]).unwrap();
        assert_eq!(&encoded[4..], b"\x01\0\0\0a\x02\0\0\0xy\x01\0\0\0b\xff\xff\xff\xff\x01\0\0\0c\0\0\0\0");
        assert_eq!(encoded[..4], crc32fast::hash(&encoded[4..]).to_le_bytes());
        let expected: [ChangeRef<'_>; 3] = [(b"a", Some(b"xy")), (b"b", None), (b"c", Some(b""))];
        assert_eq!(decode(&encoded).unwrap(), expected);
        for at in 0..encoded.len() {
            let mut flipped = encoded.clone();
            flipped[at] ^= 1;
            assert_eq!(decode(&flipped), None);
            assert_eq!(decode(&encoded[..at]), None);
        }
    }
}
