//! Decimals as text, and as the big-endian two's complement of their unscaled value.

use num_bigint::BigInt;

/// The time to convert a number grows with the square of its length. This is about 9,800 digits.
const MAX_BYTES: usize = 4096;
const MAX_SCALE: u64 = 20_000;

/// `None` if there are no bytes, or too many digits.
pub(super) fn format(bytes: &[u8], scale: i64) -> Option<String> {
    if bytes.len() > MAX_BYTES || scale.unsigned_abs() > MAX_SCALE {
        return None;
    }
    let is_negative = *bytes.first()? >= 0x80;
    let mut text = if bytes.len() <= size_of::<i128>() {
        let units = bytes.iter().fold(-i128::from(is_negative), |units, byte| units << 8 | i128::from(*byte));
        units.unsigned_abs().to_string()
    } else {
        BigInt::from_signed_bytes_be(bytes).magnitude().to_string()
    };
    let places = scale.unsigned_abs() as usize;
    if scale > 0 {
        text = format!("{text:0>width$}", width = places + 1);
        text.insert(text.len() - places, '.');
    } else if text != "0" {
        text += &"0".repeat(places);
    }
    Some(if is_negative { format!("-{text}") } else { text })
}

/// The number of digits after the point.
pub(super) fn scale_of(text: &str) -> usize {
    text.split_once('.').map_or(0, |(_, fraction)| fraction.len())
}

/// The shortest bytes, or as many as a `fixed` has. `None` if the text is invalid, too long or would be rounded.
pub(super) fn parse(text: &str, precision: u32, scale: usize, size: Option<usize>) -> Option<Vec<u8>> {
    let magnitude = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let fraction = fraction.trim_end_matches('0');
    let is_too_large = scale as u64 > MAX_SCALE || size.is_some_and(|size| size > MAX_BYTES);
    if whole.is_empty() || fraction.len() > scale || is_too_large {
        return None;
    }
    let digits = format!("{whole}{fraction:0<scale$}");
    let significant = digits.trim_start_matches('0');
    // Both parsers would accept another sign, and `BigInt` also underscores.
    if significant.len() > (precision as usize).min(2 * MAX_BYTES) || !digits.bytes().all(|byte| byte.is_ascii_digit())
    {
        return None;
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    match digits.parse::<i128>() {
        Ok(units) => resize(&(units * sign).to_be_bytes(), size),
        Err(_) => resize(&(significant.parse::<BigInt>().ok()? * sign).to_signed_bytes_be(), size),
    }
}

/// Gives a number in two's complement `size` bytes, or else as few as possible. `None` if it needs more than `size`.
fn resize(bytes: &[u8], size: Option<usize>) -> Option<Vec<u8>> {
    let sign = if *bytes.first()? >= 0x80 { 0xff } else { 0 };
    // A leading byte is padding if the next one has the same sign bit.
    let is_padding = |pair: &&[u8]| matches!(pair, [first, next] if *first == sign && (next ^ sign) < 0x80);
    let shortest = bytes.get(bytes.windows(2).take_while(is_padding).count()..)?;
    let padding = size.unwrap_or(shortest.len()).checked_sub(shortest.len())?;
    Some([&vec![sign; padding], shortest].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_of_any_length_is_kept() {
        let two_to_the_136 = "87112285931760246646623899502532662132736";
        let bytes = [&[1][..], &[0; 17]].concat();
        assert_eq!(format(&bytes, 0).unwrap(), two_to_the_136);
        assert_eq!(parse(two_to_the_136, 41, 0, None), Some(bytes));
        assert_eq!(parse(two_to_the_136, 40, 0, None), None);
        for text in ["0.00", "-0.01", "1.27", "-1.29", &format!("-{two_to_the_136}.05")] {
            assert_eq!(format(&parse(text, 50, 2, None).unwrap(), 2).unwrap(), text);
        }
        assert_eq!(parse("-128", 3, 0, None), Some(vec![0x80]));
        assert_eq!(parse("-129", 3, 0, Some(3)), Some(vec![0xff, 0xff, 0x7f]));
        assert!(["128", "1_0", "-+1"].iter().all(|text| parse(text, 3, 0, Some(1)).is_none()));
        assert_eq!(format(&[0xf4], -3).unwrap(), "-12000");
    }
}
