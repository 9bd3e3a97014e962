//! Reading and writing of explicit little-endian formats.

use crate::commit::error::{Result, RuntimeError};

#[derive(Debug, Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.0.push(value);
        self
    }

    pub(crate) fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends a four-byte length and then the bytes.
    pub(crate) fn counted(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX)).raw(bytes)
    }

    pub(crate) fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn finish_with_checksum(&mut self) -> Vec<u8> {
        let checksum = crc32fast::hash(&self.0);
        self.u32(checksum).finish()
    }
}

/// Reads fields from the front of a byte slice. `what` names the format in errors.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads the version byte, which must be from 1 to `newest`.
    pub(crate) fn up_to(newest: u8, what: &'static str, bytes: &'a [u8]) -> Result<(u8, Self)> {
        let mut reader = Self { what, rest: bytes };
        match reader.u8()? {
            version if (1..=newest).contains(&version) => Ok((version, reader)),
            version => Err(reader.undecodable(format!("version {version} is unknown"))),
        }
    }

    /// Like [`Self::up_to`], for bytes that end with their checksum.
    pub(crate) fn with_checksum(newest: u8, what: &'static str, bytes: &'a [u8]) -> Result<(u8, Self)> {
        // Check the version first, because a newer version may not end with this checksum.
        Self::up_to(newest, what, bytes)?;
        let mut whole = Self { what, rest: bytes };
        let checked = whole.take(bytes.len().saturating_sub(4))?;
        let checksum = whole.u32()?;
        if crc32fast::hash(checked) != checksum {
            return Err(whole.undecodable("its checksum is wrong"));
        }
        Self::up_to(newest, what, checked)
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(|| self.undecodable("it is cut short"))?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let taken = self.take(N)?;
        taken.try_into().map_err(|_| self.undecodable("it is cut short"))
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn counted(&mut self) -> Result<&'a [u8]> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    pub(crate) fn end(self) -> Result<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.undecodable("something follows its end")) }
    }

    pub(crate) fn undecodable(&self, why: impl ToString) -> RuntimeError {
        RuntimeError::Undecodable { what: self.what, why: why.to_string() }
    }
}
