//! Reads the primitives of a datum. No length in it causes an allocation. A Rust type is *hidden* if serde does not
//! reveal it, as in a flattened struct or an untagged enum. `attempts` then reads the datum again with other
//! `Fallbacks`, guided by `Found`. A `Json` field is Debezium's string that holds a JSON *document*.

use super::{
    Problem, ReadOptions,
    binary::{read_long, truncated},
    limits::Budget,
};

/// Items of size zero, such as nulls, take no bytes that could bound their number.
const EMPTY_ITEMS: u64 = 100_000;

pub(super) struct Input<'de> {
    pub(super) rest: &'de [u8],
    /// How many more items arrays and maps may have.
    items_left: u64,
    pub(super) budget: Budget, // How much more memory the decoded value may take.
    /// The nodes of the schema that have had a value.
    pub(super) visited: super::NodeSet,
    pub(super) options: ReadOptions,
    pub(super) fallbacks: Fallbacks,
    pub(super) found: Found,
}

/// The Kafka Connect types that were found while reading a value.
#[derive(Clone, Copy, Default)]
pub(super) struct Found {
    /// A field with a hidden Rust type got a value that the fallbacks would pass in another form.
    pub(super) has_other_form: bool,
    /// A type other than a Rust string got a document such as `"123"`.
    pub(super) has_quoted_json: bool,
    /// The fields with a hidden Rust type that got a string, null or another form than their document. Those may fit
    /// several types.
    pub(super) ambiguous: JsonFields,
}

/// One bit for each `Json` field of the schema. All after the 127th share the last.
pub(super) type JsonFields = u128;

/// Readings that are tried only if the Rust type rejects the plain one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Fallbacks {
    /// An enum's default replaces a symbol that the type lacks.
    pub(super) default_symbols: bool,
    /// Flattened structs and tagged enums, which hide their field types, get Kafka Connect's numbers as they are
    /// stored.
    pub(super) stored_values: bool,
    /// The hidden fields of each [`Form`] other than `Document`.
    pub(super) texts: JsonFields,
    pub(super) bytes: JsonFields,
    pub(super) wrapped: JsonFields,
    pub(super) probes: JsonFields,
}

/// How a `Json` field is passed to a hidden Rust type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Document,
    Text,
    /// The text as bytes. A string accepts that, and a `serde_json::Value` does not.
    Bytes,
    /// `Some(Some(document))`. Only a `Value` or an `Option` of one accepts that, and the second keeps the document
    /// `null`.
    Wrapped,
    /// `null` in that form, which tests the type even if the document is invalid.
    Probe,
}

impl Fallbacks {
    pub(super) fn with(self, fields: JsonFields, form: Form) -> Self {
        let set = |all: JsonFields, own| if form == own { all | fields } else { all & !fields };
        let texts = set(self.texts, Form::Text);
        let bytes = set(self.bytes, Form::Bytes);
        Self { texts, bytes, wrapped: set(self.wrapped, Form::Wrapped), probes: set(self.probes, Form::Probe), ..self }
    }

    pub(super) fn form(&self, field: JsonFields) -> Form {
        let forms = [
            (self.texts, Form::Text),
            (self.bytes, Form::Bytes),
            (self.wrapped, Form::Wrapped),
            (self.probes, Form::Probe),
        ];
        forms.into_iter().find(|(fields, _)| fields & field != 0).map_or(Form::Document, |(_, form)| form)
    }
}

#[cold]
fn too_many_items(count: u64) -> Problem {
    Problem::invalid(format_args!(
        "an array or map declares {count} items; the Avro datum is truncated, or has over {EMPTY_ITEMS} empty items"
    ))
}

impl<'de> Input<'de> {
    pub(super) fn new(datum: &'de [u8], options: ReadOptions, fallbacks: Fallbacks) -> Self {
        Self {
            rest: datum,
            items_left: EMPTY_ITEMS + datum.len() as u64,
            budget: Budget::of(datum),
            visited: 0,
            options,
            fallbacks,
            found: Found::default(),
        }
    }

    #[inline]
    pub(super) fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    pub(super) fn long(&mut self) -> Result<i64, Problem> {
        read_long(&mut self.rest)
    }

    #[inline]
    pub(super) fn int(&mut self) -> Result<i64, Problem> {
        i32::try_from(self.long()?).map(i64::from).map_err(|_| Problem::invalid("an int has more than 32 bits"))
    }

    /// The item that the next number selects.
    #[inline]
    pub(super) fn choose<'a, T>(&mut self, items: &'a [T]) -> Result<&'a T, Problem> {
        let index = self.long()?;
        let item = usize::try_from(index).ok().and_then(|index| items.get(index));
        item.ok_or_else(|| Problem::invalid(format_args!("a union or enum has no member {index}")))
    }

    /// Without a `size`, it precedes the bytes.
    #[inline]
    pub(super) fn bytes(&mut self, size: Option<usize>) -> Result<&'de [u8], Problem> {
        let size = size.map_or_else(|| usize::try_from(self.long()?).map_err(|_| truncated()), Ok)?;
        self.rest.split_off(..size).ok_or_else(truncated)
    }

    #[inline]
    pub(super) fn text(&mut self) -> Result<&'de str, Problem> {
        str::from_utf8(self.bytes(None)?).map_err(|_| Problem::invalid("a string is not UTF-8"))
    }

    /// The number of items in the next block of an array or map; 0 at its end.
    pub(super) fn block(&mut self) -> Result<u64, Problem> {
        let count = self.long()?;
        // A negative count is followed by the block's size in bytes, which is not needed.
        if count < 0 {
            self.long()?;
        }
        let count = count.unsigned_abs();
        self.items_left = self.items_left.checked_sub(count).ok_or_else(|| too_many_items(count))?;
        Ok(count)
    }
}
