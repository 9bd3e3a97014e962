//! Decimals as text, and as the big-endian two's complement of their unscaled value.

/// The time to convert a number grows with the square of its length. This is about 9,800 digits.
const MAX_BYTES: usize = 4096;
const MAX_SCALE: u64 = 20_000;

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}

/// `None` if there are no bytes, or too many digits.
pub(super) fn format(bytes: &[u8], scale: i64) -> Option<String> {
    let is_negative = *bytes.first().filter(|_| bytes.len() <= MAX_BYTES && scale.unsigned_abs() <= MAX_SCALE)? >= 0x80;
    let mut text = if bytes.len() <= size_of::<i128>() {
        let units = bytes.iter().fold(-i128::from(is_negative), |units, byte| units << 8 | i128::from(*byte));
        units.unsigned_abs().to_string()
    } else {
        long_digits(bytes.to_vec(), is_negative)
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

fn long_digits(mut bytes: Vec<u8>, is_negative: bool) -> String {
    if is_negative {
        negate(&mut bytes);
    }
    // Each division yields 16 digits.
    const DIVISOR: u64 = 10_u64.pow(16);
    let mut groups = Vec::new();
    while bytes.iter().any(|byte| *byte != 0) {
        let mut rest = 0_u64;
        for byte in &mut bytes {
            let value = rest << 8 | u64::from(*byte);
            *byte = (value / DIVISOR) as u8;
            rest = value % DIVISOR;
        }
        groups.push(rest);
    }
    let first = groups.pop().unwrap_or(0).to_string();
    groups.iter().rev().fold(first, |digits, group| digits + &format!("{group:016}"))
}

/// The number of digits after the point.
pub(super) fn scale_of(text: &str) -> usize {
    text.split_once('.').map_or(0, |(_, fraction)| fraction.len())
}

/// The shortest bytes, or as many as a `fixed` has. `None` if the text is invalid, too long or would be rounded.
pub(super) fn parse(text: &str, precision: u32, scale: usize, size: Option<usize>) -> Option<Vec<u8>> {
    let magnitude = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let fraction = Some(fraction.trim_end_matches('0')).filter(|digits| !whole.is_empty() && digits.len() <= scale)?;
    (scale as u64 <= MAX_SCALE && size.is_none_or(|size| size <= MAX_BYTES)).then_some(())?;
    let digits = format!("{whole}{fraction:0<scale$}");
    let digits = digits.trim_start_matches('0');
    (digits.len() <= (precision as usize).min(2 * MAX_BYTES)).then_some(())?;
    let mut bytes = vec![0_u8; digits.len() / 2 + 2];
    for digit in digits.chars() {
        let mut carry = digit.to_digit(10)?;
        for byte in bytes.iter_mut().rev() {
            carry += u32::from(*byte) * 10;
            *byte = carry as u8;
            carry >>= 8;
        }
    }
    if text.starts_with('-') {
        negate(&mut bytes);
    }
    let sign = *bytes.first()?;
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
        assert_eq!(format(&[0xf4], -3).unwrap(), "-12000");
    }
}
