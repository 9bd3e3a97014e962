//! COPY's text format. Records keep their rows in it, so that a mirror can pass them on without conversion.

use std::borrow::Cow;

use super::Value;

pub(super) const NULL: &str = r"\N";
/// Not part of the format; PostgreSQL never writes this sequence.
pub(super) const UNCHANGED: &str = r"\U";

pub(super) fn encode(text: &[u8], out: &mut Vec<u8>) {
    // A fold has no early exit, so the compiler vectorizes it.
    if !text.iter().fold(false, |found, byte| found | (*byte == b'\\') | (*byte <= b'\r')) {
        return out.extend_from_slice(text);
    }
    for byte in text {
        match byte {
            b'\\' => out.extend_from_slice(br"\\"),
            b'\t' => out.extend_from_slice(br"\t"),
            b'\n' => out.extend_from_slice(br"\n"),
            b'\r' => out.extend_from_slice(br"\r"),
            0x08 => out.extend_from_slice(br"\b"),
            0x0b => out.extend_from_slice(br"\v"),
            0x0c => out.extend_from_slice(br"\f"),
            _ => out.push(*byte),
        }
    }
}

pub(super) fn decode(field: &str) -> Value<'_> {
    match field {
        NULL => Value::Null,
        UNCHANGED => Value::Unchanged,
        _ if !field.contains('\\') => Value::Text(Cow::Borrowed(field)),
        _ => Value::Text(Cow::Owned(unescape(field))),
    }
}

fn unescape(mut field: &str) -> String {
    let mut text = String::with_capacity(field.len());
    while let Some((plain, rest)) = field.split_once('\\') {
        let mut rest = rest.chars();
        text.push_str(plain);
        text.extend(rest.next().map(|escaped| match escaped {
            't' => '\t',
            'n' => '\n',
            'r' => '\r',
            'b' => '\x08',
            'v' => '\x0b',
            'f' => '\x0c',
            other => other,
        }));
        field = rest.as_str();
    }
    text + field
}
