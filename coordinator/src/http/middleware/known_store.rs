//! Parses the `Ratified-Known` header, in which a caller names the store that it expects.
//!
//! Each time a coordinator opens a store, it increments the store's *load count*, which is like a leader epoch, and
//! draws a random *nonce*. The header repeats the last pair that the caller saw, as `<clusterId>.<loads>.<nonce>`,
//! where the cluster id is the store's UUID. The handler looks for that pair in the store's history, so that a job
//! cannot continue on a different or rolled-back store unnoticed.

use std::cell::RefCell;

use axum::http::{HeaderMap, HeaderName};
use ratified_protocol::{Code, KNOWN_HEADER, KnownStore, Problem};

static KNOWN: HeaderName = HeaderName::from_static(KNOWN_HEADER);

thread_local! {
    /// The last header value and its parsed form. Nearly all callers send the same value with every request.
    static LAST_PARSED: RefCell<Option<(Box<[u8]>, KnownStore)>> = const { RefCell::new(None) };
}

/// Returns the store that the caller expects; `None` if the header is absent.
/// A repeated or malformed header is rejected, because ignoring it would skip a check that the caller relies on.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<KnownStore>, Problem> {
    let mut values = headers.get_all(&KNOWN).iter();
    let invalid = |problem: String| Problem::new(Code::InvalidArgument, format!("Ratified-Known: {problem}"));
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(invalid("must not be repeated".to_owned())),
        (Some(value), None) => {
            let cached = LAST_PARSED.with_borrow(|last| {
                let (text, known) = last.as_ref()?;
                (**text == *value.as_bytes()).then(|| known.clone())
            });
            if let Some(known) = cached {
                return Ok(Some(known));
            }
            let text = value.to_str().map_err(|_| invalid("must be <clusterId>.<loads>.<nonce>".to_owned()))?;
            let known: KnownStore = text.parse().map_err(|e: ratified_protocol::IdError| invalid(e.to_string()))?;
            LAST_PARSED.set(Some((value.as_bytes().into(), known.clone())));
            Ok(Some(known))
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn cache_never_returns_the_value_of_another_header() {
        let round_trip = |text: &str| {
            let headers = [(KNOWN.clone(), HeaderValue::try_from(text).unwrap())];
            parse(&HeaderMap::from_iter(headers)).map(|known| known.map(|known| known.to_string()))
        };
        let header_for = |load_count: u8| {
            format!("0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.{load_count}.6ba7b8109dad41d180b400c04fd430c8")
        };
        // The second value hits the cache. The third and fourth each replace the cached value.
        for load_count in [1, 1, 2, 1] {
            assert_eq!(round_trip(&header_for(load_count)), Ok(Some(header_for(load_count))));
        }
        // Upper case is invalid, even though the same header in lower case is cached.
        assert_eq!(round_trip(&header_for(1).to_uppercase()).unwrap_err().code, Code::InvalidArgument);
        assert_eq!(parse(&HeaderMap::new()), Ok(None));
    }
}
