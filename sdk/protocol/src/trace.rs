//! The `traceparent` header of W3C Trace Context, which links a request to the caller's distributed trace.

use std::{fmt, num::NonZeroU64, num::NonZeroU128, str::FromStr};

use thiserror::Error;

/// The W3C Trace Context request header.
pub const TRACE_HEADER: &str = "traceparent";

/// A `traceparent` value is malformed. Receivers treat it as absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("must be 00-<32 hex digits>-<16 hex digits>-<2 hex digits>, in lower case, and neither id zero")]
#[non_exhaustive]
pub struct TraceError;

/// A trace id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceId(NonZeroU128);

impl TraceId {
    /// Creates a trace id. Returns `None` for 0, which is invalid.
    pub const fn new(number: u128) -> Option<Self> {
        match NonZeroU128::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Returns the id as a number.
    pub const fn as_u128(self) -> u128 {
        self.0.get()
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The trace and span that a request belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceParent {
    trace_id: TraceId,
    span_id: NonZeroU64,
    /// Only the `SAMPLED` bit is kept.
    flags: u8,
}

impl TraceParent {
    const SAMPLED: u8 = 1;

    /// Creates a trace context. Returns `None` if `span_id` is 0, which is invalid.
    pub fn new(trace_id: TraceId, span_id: u64, is_sampled: bool) -> Option<Self> {
        Some(Self { trace_id, span_id: NonZeroU64::new(span_id)?, flags: u8::from(is_sampled) })
    }

    /// Returns the trace id.
    pub const fn trace_id(self) -> TraceId {
        self.trace_id
    }

    /// Returns the id of the caller's span.
    pub const fn span_id(self) -> u64 {
        self.span_id.get()
    }

    /// Returns whether the caller may have recorded the trace.
    pub const fn is_sampled(self) -> bool {
        self.flags & Self::SAMPLED != 0
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{:016x}-{:02x}", self.trace_id, self.span_id, self.flags)
    }
}

impl FromStr for TraceParent {
    type Err = TraceError;

    fn from_str(text: &str) -> Result<Self, TraceError> {
        let (version, rest) = text.split_once('-').ok_or(TraceError)?;
        let version = u8::try_from(parse_hex(version, 2)?).map_err(|_| TraceError)?;
        let mut fields = rest.split('-');
        let mut next_field = |digits| parse_hex(fields.next().unwrap_or_default(), digits);
        let trace_id = next_field(32)?;
        let span_id = next_field(16)?;
        let flags = next_field(2)?;
        // Version `ff` is forbidden, and version `00` has no more fields. Later versions may append some.
        if version == u8::MAX || (version == 0 && fields.next().is_some()) {
            return Err(TraceError);
        }
        let span_id = u64::try_from(span_id).ok().and_then(NonZeroU64::new).ok_or(TraceError)?;
        let flags = u8::try_from(flags).map_err(|_| TraceError)? & Self::SAMPLED;
        Ok(Self { trace_id: TraceId::new(trace_id).ok_or(TraceError)?, span_id, flags })
    }
}

fn parse_hex(text: &str, digits: usize) -> Result<u128, TraceError> {
    let is_hex = text.len() == digits && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if is_hex { u128::from_str_radix(text, 16).map_err(|_| TraceError) } else { Err(TraceError) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn traceparent_round_trips() {
        let text = format!("00-{TRACE}-00f067aa0ba902b7-01");
        let parent: TraceParent = text.parse().unwrap();
        assert_eq!((parent.to_string(), parent.trace_id().to_string()), (text, TRACE.to_owned()));
        assert_eq!((parent.span_id(), parent.is_sampled()), (0x00f0_67aa_0ba9_02b7, true));
        assert_eq!(TraceParent::new(parent.trace_id(), parent.span_id(), true), Some(parent));
        assert_eq!(TraceParent::new(parent.trace_id(), 0, true), None);
    }

    #[test]
    fn extra_fields_and_flags_of_later_versions_are_ignored() {
        let parse = |text: &str| text.parse::<TraceParent>().map(|parent| parent.to_string());
        // The fields are version, trace id, span id and flags. `cc` is a future version, and `fe` sets every flag
        // except `SAMPLED`.
        let known = format!("00-{TRACE}-00f067aa0ba902b7-00");
        assert_eq!(parse(&format!("cc-{TRACE}-00f067aa0ba902b7-fe-what-comes")), Ok(known.clone()));
        assert_eq!(parse(&format!("cc-{TRACE}-00f067aa0ba902b7-fe")), Ok(known));
    }

    #[test]
    fn malformed_traceparent_is_rejected() {
        let zeros = "0".repeat(32);
        for text in [
            String::new(),
            TRACE.to_owned(),
            format!("00-{TRACE}-00f067aa0ba902b7"),
            format!("00-{TRACE}-00f067aa0ba902b7-01-more"),
            format!("ff-{TRACE}-00f067aa0ba902b7-01"),
            format!("00-{zeros}-00f067aa0ba902b7-01"),
            format!("00-{TRACE}-0000000000000000-01"),
            format!("00-{}-00f067aa0ba902b7-01", TRACE.to_uppercase()),
            format!("00-{TRACE}-+0f067aa0ba902b7-01"),
            format!("0-{TRACE}-00f067aa0ba902b7-01"),
            format!(" 00-{TRACE}-00f067aa0ba902b7-01"),
        ] {
            assert_eq!(text.parse::<TraceParent>(), Err(TraceError), "{text}");
        }
    }
}
