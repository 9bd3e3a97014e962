//! Avro's encoding of numbers and byte strings. The Iceberg connector also builds its manifests from these.

use super::Problem;

/// Appends a `long` or an `int`.
#[inline]
pub fn write_long(value: i64, out: &mut Vec<u8>) {
    let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

/// Appends `bytes` or a `string`.
#[inline]
pub fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_long(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}

/// The datum of these `bytes`.
pub fn with_length(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_bytes(bytes, &mut out);
    out
}

/// Removes a `long` or an `int` from the start of `input`.
///
/// # Errors
/// The number is truncated or has more than 64 bits.
#[inline]
pub fn read_long(input: &mut &[u8]) -> Result<i64, Problem> {
    let mut zigzag = 0_u64;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first().ok_or_else(truncated)?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 && (shift < 63 || byte < 2) {
            return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    Err(Problem::invalid("a number has more than 64 bits"))
}

#[cold]
pub(super) fn truncated() -> Problem {
    Problem::invalid("the Avro datum is truncated")
}
