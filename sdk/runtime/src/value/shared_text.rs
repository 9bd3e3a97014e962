//! Text that refers to a source's read buffer.

use std::{
    borrow::Borrow,
    cell::RefCell,
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    ops::{Deref, Range},
    sync::Arc,
};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, Visitor},
};

thread_local! {
    /// The text that this thread is parsing.
    static BUFFER: RefCell<Option<Arc<str>>> = const { RefCell::new(None) };
}

/// An immutable string that the CSV and JSON Lines sources read without allocating. Use it in place of `String` in a
/// record type. Other sources, and fields with escapes, allocate as for a `String`.
///
/// A value keeps its whole read buffer alive, usually 256 KiB or less. Convert it to a `String` before you keep it in a
/// transform's state or in a cache.
///
/// ```
/// use ratified::value::SharedText;
///
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct Order { id: i64, customer: SharedText, note: Option<SharedText> }
///
/// assert!(SharedText::from("Ada").starts_with('A'));
/// ```
///
/// It saves one allocation per field. That does not help a job whose pure transforms already convert records as they
/// are parsed.
#[derive(Clone, Default)]
pub struct SharedText {
    buffer: Arc<str>,
    range: Range<usize>,
}

/// Lets the [`SharedText`] values that `parse` deserializes from parts of `buffer` refer to it.
pub fn share_text<T>(buffer: &Arc<str>, parse: impl FnOnce() -> T) -> T {
    let outer = BUFFER.replace(Some(buffer.clone()));
    let parsed = parse();
    BUFFER.set(outer);
    parsed
}

impl SharedText {
    /// The text.
    #[inline]
    pub fn as_str(&self) -> &str {
        self.buffer.get(self.range.clone()).unwrap_or_default()
    }

    #[inline]
    fn within(buffer: &Arc<str>, text: &str) -> Option<Self> {
        let start = text.as_ptr().addr().checked_sub(buffer.as_ptr().addr())?;
        (start + text.len() <= buffer.len()).then(|| Self { buffer: buffer.clone(), range: start..start + text.len() })
    }
}

impl From<&str> for SharedText {
    fn from(text: &str) -> Self {
        Self { buffer: text.into(), range: 0..text.len() }
    }
}

impl From<String> for SharedText {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<SharedText> for String {
    fn from(text: SharedText) -> Self {
        text.as_str().to_owned()
    }
}

impl Deref for SharedText {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for SharedText {
    fn as_ref(&self) -> &str {
        self
    }
}

impl Borrow<str> for SharedText {
    fn borrow(&self) -> &str {
        self
    }
}

impl<T: AsRef<str> + ?Sized> PartialEq<T> for SharedText {
    fn eq(&self, other: &T) -> bool {
        self.as_str() == other.as_ref()
    }
}

impl Eq for SharedText {}

impl PartialOrd for SharedText {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SharedText {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl Hash for SharedText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Debug for SharedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for SharedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

impl Serialize for SharedText {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for SharedText {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(TextVisitor)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = SharedText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    #[inline]
    fn visit_str<E: Error>(self, text: &str) -> Result<SharedText, E> {
        let shared = BUFFER.with_borrow(|buffer| SharedText::within(buffer.as_ref()?, text));
        Ok(shared.unwrap_or_else(|| text.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_inside_the_buffer_refers_to_it() {
        let buffer: Arc<str> = r#"["né", "a\"b", ""]"#.into();
        let parse = |json| serde_json::from_str::<Vec<SharedText>>(json).unwrap();
        let (inside, outside) = share_text(&buffer, || (parse(&buffer), parse(r#"["né"]"#)));
        assert_eq!(inside, ["né", "a\"b", ""]);
        let is_shared = |text: &SharedText| Arc::ptr_eq(&text.buffer, &buffer);
        assert_eq!(inside.iter().map(is_shared).collect::<Vec<_>>(), [true, false, true]);
        assert!(outside == ["né"] && !is_shared(&outside[0]) && !is_shared(&parse(&buffer)[0]));
    }
}
