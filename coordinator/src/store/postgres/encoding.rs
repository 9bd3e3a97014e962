//! Encodes the changes of a batch for the `changes` column of the log table.
//!
//! The value starts with a CRC-32 of the rest. Each change follows as the key's length, the key, the value's length and
//! the value. Numbers take four bytes, little-endian.

use crate::store::{Change, StoreError};

/// The value length that marks a deletion.
const DELETION: u32 = u32::MAX;

/// A key and its new value, or `None` for a deletion.
pub(super) type ChangeRef<'a> = (&'a [u8], Option<&'a [u8]>);

pub(super) fn encode(changes: &[Change]) -> Result<Vec<u8>, StoreError> {
    let length = |bytes: &[u8]| {
        let length = u32::try_from(bytes.len()).ok().filter(|length| *length != DELETION);
        length.ok_or_else(|| StoreError::rejected("write", "a record exceeds 4 GiB"))
    };
    let mut encoded = Vec::with_capacity(4 + changes.iter().map(|change| change.bytes() + 8).sum::<usize>());
    // Reserve space for the checksum.
    encoded.extend([0; 4]);
    for Change { key, value } in changes {
        encoded.extend(length(key)?.to_le_bytes());
        encoded.extend(key);
        match value {
            Some(value) => {
                encoded.extend(length(value)?.to_le_bytes());
                encoded.extend(value);
            }
            None => encoded.extend(DELETION.to_le_bytes()),
        }
    }
    if let Some((checksum, rest)) = encoded.split_first_chunk_mut() {
        *checksum = crc32fast::hash(rest).to_le_bytes();
    }
    Ok(encoded)
}

pub(super) fn decode(mut encoded: &[u8]) -> Option<Vec<ChangeRef<'_>>> {
    let checksum = take_u32(&mut encoded)?;
    if checksum != crc32fast::hash(encoded) {
        return None;
    }
    let mut changes = Vec::new();
    while !encoded.is_empty() {
        let length = take_u32(&mut encoded)?;
        let key = encoded.split_off(..length as usize)?;
        let value = match take_u32(&mut encoded)? {
            DELETION => None,
            length => Some(encoded.split_off(..length as usize)?),
        };
        changes.push((key, value));
    }
    Some(changes)
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    bytes.split_off(..4)?.try_into().ok().map(u32::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_bytes_are_fixed_and_any_damage_is_detected() {
        let change = |key: &[u8], value: Option<&[u8]>| Change { key: key.to_vec(), value: value.map(<[u8]>::to_vec) };
        let encoded = encode(&[change(b"a", Some(b"xy")), change(b"b", None), change(b"c", Some(b""))]).unwrap();
        // After the checksum come: 1 "a" 2 "xy", then 1 "b" `DELETION`, then 1 "c" 0. The numbers are lengths.
        assert_eq!(&encoded[4..], b"\x01\0\0\0a\x02\0\0\0xy\x01\0\0\0b\xff\xff\xff\xff\x01\0\0\0c\0\0\0\0");
        assert_eq!(encoded[..4], crc32fast::hash(&encoded[4..]).to_le_bytes());
        let expected: [ChangeRef<'_>; 3] = [(b"a", Some(b"xy")), (b"b", None), (b"c", Some(b""))];
        assert_eq!(decode(&encoded).unwrap(), expected);
        for offset in 0..encoded.len() {
            let mut flipped = encoded.clone();
            flipped[offset] ^= 1;
            assert_eq!(decode(&flipped), None);
            assert_eq!(decode(&encoded[..offset]), None);
        }
    }
}
