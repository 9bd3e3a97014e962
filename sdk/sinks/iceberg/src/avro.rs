//! The subset of Avro's binary encoding that a manifest needs.

#[derive(Default)]
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    /// Also encodes an int.
    pub(crate) fn long(&mut self, value: i64) {
        let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
        while zigzag >= 0x80 {
            self.0.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.0.push(zigzag as u8);
    }

    pub(crate) fn count(&mut self, value: u64) {
        self.long(value.cast_signed());
    }

    pub(crate) fn fixed(&mut self, value: &[u8]) {
        self.0.extend(value);
    }

    /// Also encodes a string.
    pub(crate) fn bytes(&mut self, value: impl AsRef<[u8]>) {
        self.count(value.as_ref().len() as u64);
        self.fixed(value.as_ref());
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

    /// Wraps the encoded records in an uncompressed container file. The header must contain `avro.schema`.
    pub(crate) fn into_file(self, records: usize, header: &[(&str, String)]) -> Vec<u8> {
        let sync_marker = uuid::Uuid::new_v4().into_bytes();
        let mut file = Self(b"Obj\x01".to_vec());
        file.array(header, |file, (key, value)| {
            file.bytes(key);
            file.bytes(value);
        });
        file.fixed(&sync_marker);
        file.count(records as u64);
        file.bytes(self.0);
        file.fixed(&sync_marker);
        file.0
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
