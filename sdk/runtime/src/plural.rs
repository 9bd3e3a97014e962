//! A number with its noun.

/// As in "1 dead letter" and "2 dead letters".
pub(crate) fn plural<N: TryInto<u8> + std::fmt::Display + Copy>(count: N, noun: &str) -> String {
    let ending = if count.try_into().ok() == Some(1) { "" } else { "s" };
    format!("{count} {noun}{ending}")
}
