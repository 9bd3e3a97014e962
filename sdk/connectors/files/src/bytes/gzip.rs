//! Reads all members of a gzip file. Like `gzip` itself, it ignores the zeros that a copy in fixed blocks adds.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

const FIRST_BYTE: u8 = 0x1f;

/// `None` after the last member.
pub(crate) struct Members<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Members<R> {
    pub(crate) fn new(input: R) -> Self {
        Self(Some(GzDecoder::new(input)))
    }
}

impl<R: BufRead> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            match skip_padding(member.get_mut())? {
                None => self.0 = None,
                Some(FIRST_BYTE) => self.0 = self.0.take().map(|member| GzDecoder::new(member.into_inner())),
                Some(_) => return Err(io::Error::new(io::ErrorKind::InvalidInput, "trailing bytes follow its end")),
            }
        }
        Ok(0)
    }
}

/// Returns the next byte that is not zero, without consuming it.
fn skip_padding(input: &mut impl BufRead) -> io::Result<Option<u8>> {
    loop {
        let ahead = input.fill_buf()?;
        let zeros = ahead.iter().take_while(|byte| **byte == 0).count();
        if zeros == 0 {
            return Ok(ahead.first().copied());
        }
        input.consume(zeros);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn zeros_after_a_member_are_ignored_and_other_bytes_are_named() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(b"a\n").unwrap();
        let member = encoder.finish().unwrap();
        let read =
            |parts: &[&[u8]]| io::read_to_string(Members::new(io::BufReader::with_capacity(7, &*parts.concat())));
        assert_eq!(read(&[&member, &[0; 100], &member, &member, &[0; 100]]).unwrap(), "a\na\na\n");
        assert_eq!(read(&[&member, &[0; 3], b"end"]).unwrap_err().to_string(), "trailing bytes follow its end");
        assert_eq!(read(&[&member, &member[..5]]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
