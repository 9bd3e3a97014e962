//! The form of a commit record in which two commits differ least.
//!
//! A record is JSON with a payload in Base64, where one more byte would change all later characters. The payload has
//! UUIDs as text, some of them twice. The flat form has the raw payload, and each distinct UUID once in binary:
//!
//! ```text
//! count u8  UUIDs (16 bytes each)  the JSON with an empty payload  '\n'  the payload
//! ```
//!
//! Each UUID in the JSON and the payload is replaced by one whose value is its index in that list.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use memchr::{memchr, memmem};
use uuid::{Uuid, fmt::Hyphenated};

const FIELD: &[u8] = br#""payload":""#;
/// The offset of the first hyphen in a UUID.
const FIRST_HYPHEN: usize = 8;

/// `None` if the value has no payload, or over 255 UUIDs.
pub(super) fn flatten(value: &[u8]) -> Option<Vec<u8>> {
    let (before, rest) = split_at_payload(value)?;
    let (payload, after) = rest.split_at(memchr(b'"', rest)?);
    let mut body = [before, after, b"\n"].concat();
    STANDARD.decode_vec(payload, &mut body).ok()?;
    let mut ids = Vec::new();
    replace_ids(&mut body, |id| {
        let index = ids.iter().position(|known| *known == id).unwrap_or(ids.len());
        if index == ids.len() {
            ids.push(id);
        }
        Some(Uuid::from_u128(u8::try_from(index).ok()?.into()))
    })?;
    let mut flat = vec![u8::try_from(ids.len()).ok()?];
    flat.extend(ids.iter().flat_map(Uuid::as_bytes));
    flat.extend(body);
    Some(flat)
}

/// The inverse of [`flatten`].
pub(super) fn restore(flat: &[u8]) -> Option<Vec<u8>> {
    let (count, rest) = flat.split_first()?;
    let (ids, body) = rest.split_at_checked(usize::from(*count) * size_of::<Uuid>())?;
    let (ids, _) = ids.as_chunks();
    let mut body = body.to_vec();
    replace_ids(&mut body, |index| Some(Uuid::from_bytes(*ids.get(usize::try_from(index.as_u128()).ok()?)?)))?;
    let (json, payload) = body.split_at(memchr(b'\n', &body)?);
    let (before, after) = split_at_payload(json)?;
    Some([before, STANDARD.encode(payload.get(1..)?).as_bytes(), after].concat())
}

fn split_at_payload(json: &[u8]) -> Option<(&[u8], &[u8])> {
    json.split_at_checked(memmem::find(json, FIELD)? + FIELD.len())
}

/// Replaces each UUID in lower case. The text keeps its shape, so a second call finds the same places.
fn replace_ids(text: &mut [u8], mut replace: impl FnMut(Uuid) -> Option<Uuid>) -> Option<()> {
    let mut hyphen = FIRST_HYPHEN;
    while let Some(distance) = text.get(hyphen..).and_then(|rest| memchr(b'-', rest)) {
        let start = hyphen + distance - FIRST_HYPHEN;
        let Some(place) = text.get_mut(start..start + Hyphenated::LENGTH) else { break };
        hyphen += distance + 1;
        if let Ok(id) = Uuid::try_parse_ascii(place)
            && !place.iter().any(u8::is_ascii_uppercase)
        {
            replace(id)?.hyphenated().encode_lower(place);
            hyphen = start + Hyphenated::LENGTH + FIRST_HYPHEN;
        }
    }
    Some(())
}
