//! Reads the primitives of a datum. No length in it causes an allocation.

use super::Problem;

/// Items of size zero, such as nulls, take no bytes that could bound their number.
const EMPTY_ITEMS: u64 = 100_000;

pub(super) struct Input<'de> {
    pub(super) rest: &'de [u8],
    /// How many more items arrays and maps may have.
    items_left: u64,
    /// The nodes of the schema that have had a value.
    pub(super) visited: super::NodeSet,
    pub(super) fallbacks: Fallbacks,
    /// The fields with a hidden Rust type that got a string or null. An `Option<String>` and a `Value` both accept those.
    pub(super) doubtful: Documents,
}

/// One bit for each `Json` field of the schema. All after the 127th share the last.
pub(super) type Documents = u128;

/// Readings that are tried only if the Rust type rejects the plain one.
#[derive(Clone, Copy, Default)]
pub(super) struct Fallbacks {
    /// An enum's default replaces a symbol that the type lacks.
    pub(super) default_symbols: bool,
    /// Flattened structs and tagged enums, which hide their field types, get Kafka Connect's numbers as they are stored.
    pub(super) stored_values: bool,
    /// The hidden fields that get the text of their document.
    pub(super) texts: Documents,
    /// The hidden fields that get an empty object, to test their type.
    pub(super) probe: Documents,
}

#[cold]
fn truncated() -> Problem {
    Problem::invalid("the Avro datum is truncated")
}

impl<'de> Input<'de> {
    pub(super) fn new(datum: &'de [u8], fallbacks: Fallbacks) -> Self {
        Self { rest: datum, items_left: EMPTY_ITEMS + datum.len() as u64, visited: 0, fallbacks, doubtful: 0 }
    }

    #[inline]
    pub(super) fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    pub(super) fn long(&mut self) -> Result<i64, Problem> {
        let mut zigzag = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.fixed()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && (shift < 63 || byte < 2) {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(Problem::invalid("a number has more than 64 bits"))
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
        if count < 0 {
            self.long()?;
        }
        self.items_left = self.items_left.checked_sub(count.unsigned_abs()).ok_or_else(truncated)?;
        Ok(count.unsigned_abs())
    }
}
