//! Reads which store the caller expects.

use std::cell::RefCell;

use axum::http::{HeaderMap, HeaderName};
use ratified_protocol::{Code, KNOWN_HEADER, KnownStore, Problem};

static KNOWN: HeaderName = HeaderName::from_static(KNOWN_HEADER);

thread_local! {
    /// What was read last, and of what: nearly all callers know the same load, and say so with each call.
    static LAST: RefCell<Option<(Box<[u8]>, KnownStore)>> = const { RefCell::new(None) };
}

/// Reads the caller's `Ratified-Known`, if it sent one.
///
/// # Errors
/// `INVALID_ARGUMENT`: it is there more than once, or not of its form. It must not be passed over: the caller counts on
/// its being looked at.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<KnownStore>, Problem> {
    let mut values = headers.get_all(&KNOWN).iter();
    let invalid = |problem: String| Problem::new(Code::InvalidArgument, format!("Ratified-Known: {problem}"));
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(invalid("must not be repeated".to_owned())),
        (Some(value), None) => {
            let is_it = |(text, _): &&(Box<[u8]>, KnownStore)| **text == *value.as_bytes();
            if let Some(known) = LAST.with_borrow(|last| last.as_ref().filter(is_it).map(|(_, known)| known.clone())) {
                return Ok(Some(known));
            }
            let text = value.to_str().map_err(|_| invalid("must be <clusterId>.<loads>.<nonce>".to_owned()))?;
            let known: KnownStore = text.parse().map_err(|e: ratified_protocol::IdError| invalid(e.to_string()))?;
            LAST.set(Some((value.as_bytes().into(), known.clone())));
            Ok(Some(known))
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn each_caller_knows_what_it_says_whatever_was_said_before() {
        let known = |text: &str| {
            let headers = [(KNOWN.clone(), HeaderValue::try_from(text).unwrap())];
            parse(&HeaderMap::from_iter(headers)).map(|known| known.map(|known| known.to_string()))
        };
        let of_load =
            |loads: u8| format!("0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.{loads}.6ba7b8109dad41d180b400c04fd430c8");
        for loads in [1, 1, 2, 1] {
            assert_eq!(known(&of_load(loads)), Ok(Some(of_load(loads))));
        }
        assert_eq!(known(&of_load(1).to_uppercase()).unwrap_err().code, Code::InvalidArgument);
        assert_eq!(parse(&HeaderMap::new()), Ok(None));
    }
}
