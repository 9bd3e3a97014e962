//! The Avro container files of manifests, built from the numbers and byte strings of `ratified-avro`.
//!
//! A merge copies each entry's encoded values unchanged, which a codec for serde types cannot do. The writer of
//! `apache-avro` 0.21 stores the schema as it has parsed it: a `fixed` UUID becomes a string, and a timestamp loses
//! `adjust-to-utc`.

use std::collections::BTreeMap;

use ratified_avro::{read_long, write_bytes, write_long};
use serde_json::Value;

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_BYTES: usize = 16;

#[derive(Default)]
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    /// Also encodes an int.
    pub(crate) fn long(&mut self, value: i64) {
        write_long(value, &mut self.0);
    }

    pub(crate) fn count(&mut self, value: u64) {
        self.long(value.cast_signed());
    }

    pub(crate) fn fixed(&mut self, value: &[u8]) {
        self.0.extend(value);
    }

    /// Also encodes a string.
    pub(crate) fn bytes(&mut self, value: impl AsRef<[u8]>) {
        write_bytes(value.as_ref(), &mut self.0);
    }

    /// Selects the branch of a `["null", T]` union. A present value must follow.
    pub(crate) fn present(&mut self, present: bool) {
        self.long(present.into());
    }

    /// Also encodes a map, if each item is a key and a value.
    pub(crate) fn array<T>(&mut self, items: &[T], encode: impl Fn(&mut Self, &T)) {
        if !items.is_empty() {
            self.count(items.len() as u64);
            items.iter().for_each(|item| encode(self, item));
        }
        self.long(0);
    }

    pub(crate) fn optional_long(&mut self, value: Option<i64>) {
        self.present(value.is_some());
        if let Some(value) = value {
            self.long(value);
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// A container file of at most one block, which is in the header's codec. The header must contain `avro.schema`.
    pub(crate) fn container(header: &[(&str, String)], records: usize, block: &[u8]) -> Vec<u8> {
        let sync_marker = uuid::Uuid::new_v4().into_bytes();
        let mut file = Self(MAGIC.to_vec());
        file.array(header, |file, (key, value)| {
            file.bytes(key);
            file.bytes(value);
        });
        file.fixed(&sync_marker);
        if records > 0 {
            file.count(records as u64);
            file.bytes(block);
            file.fixed(&sync_marker);
        }
        file.0
    }
}

/// A container file's header, and its blocks with their numbers of records.
type Container<'a> = (BTreeMap<String, String>, Vec<(i64, &'a [u8])>);

/// Finds the boundaries of values without interpreting them. Each method returns `None` for malformed input.
pub(crate) struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn container(bytes: &'a [u8]) -> Option<Container<'a>> {
        let mut file = Self(bytes.strip_prefix(MAGIC)?);
        let mut header = BTreeMap::new();
        let mut blocks = Vec::new();
        let text = |file: &mut Self| String::from_utf8(file.bytes()?.to_vec()).ok();
        file.items(|file| {
            header.insert(text(file)?, text(file)?);
            Some(())
        })?;
        let sync_marker = file.0.split_off(..SYNC_BYTES)?;
        while !file.is_empty() {
            blocks.push((file.long()?, file.bytes()?));
            file.0 = file.0.strip_prefix(sync_marker)?;
        }
        Some((header, blocks))
    }

    /// Reads an int or a long, which may be in a union with null.
    pub(crate) fn optional_long(&mut self, kind: &Value) -> Option<Option<i64>> {
        match self.branch(kind)?.as_str()? {
            "null" => Some(None),
            "int" | "long" => self.long().map(Some),
            _ => None,
        }
    }

    /// Returns the encoding of one value. References to named types are not supported.
    pub(crate) fn skip(&mut self, kind: &Value) -> Option<&'a [u8]> {
        let start = self.0;
        let kind = self.branch(kind)?;
        let mut fixed = |length: usize| self.0.split_off(..length).map(drop);
        match kind.get("type").unwrap_or(kind).as_str()? {
            "null" => {}
            "boolean" => fixed(1)?,
            "float" => fixed(4)?,
            "double" => fixed(8)?,
            "fixed" => fixed(kind.get("size")?.as_u64()?.try_into().ok()?)?,
            "int" | "long" => self.long().map(drop)?,
            "string" | "bytes" => self.bytes().map(drop)?,
            "array" => self.items(|items| items.skip(kind.get("items")?).map(drop))?,
            "record" => {
                kind.get("fields")?.as_array()?.iter().try_for_each(|field| self.skip(field.get("type")?).map(drop))?
            }
            _ => return None,
        }
        start.get(..start.len() - self.0.len())
    }

    fn branch<'k>(&mut self, kind: &'k Value) -> Option<&'k Value> {
        kind.as_array().map_or(Some(kind), |union| union.get(usize::try_from(self.long()?).ok()?))
    }

    fn long(&mut self) -> Option<i64> {
        read_long(&mut self.0).ok()
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.long()?).ok()?;
        self.0.split_off(..length)
    }

    /// Visits the items of an array or a map. A negative count is followed by the block's size.
    fn items(&mut self, mut visit: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        loop {
            let count = self.long().filter(|count| count.unsigned_abs() <= self.0.len() as u64)?;
            match count {
                0 => return Some(()),
                ..0 => self.long().map(drop)?,
                _ => {}
            }
            (0..count.unsigned_abs()).try_for_each(|_| visit(self))?;
        }
    }
}

/// Escapes the characters that an Avro name cannot contain. Readers match fields by id.
pub(crate) fn name(text: &str) -> String {
    let escape = |(index, c): (usize, char)| match c {
        '0'..='9' if index == 0 => format!("_{c}"),
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => c.to_string(),
        _ => format!("_x{:X}", u32::from(c)),
    };
    text.char_indices().map(escape).collect()
}
