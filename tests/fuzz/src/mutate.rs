//! Generates fuzz inputs by mutating valid ones. A decoder rejects most random bytes at once, so they test little.

/// A generator of inputs. The same random seed always gives the same sequence.
#[derive(Debug)]
pub struct Mutator {
    /// The state of a SplitMix64 random number generator.
    state: u64,
    valid_inputs: Vec<Vec<u8>>,
}

/// Bytes that decoders treat specially: ends of ranges, continuation bytes of varints, and JSON punctuation.
const BOUNDARY_BYTES: [u8; 16] = *b"\0\x01\x02\x7f\x80\xff\xfe\"\\{}[]:,0";
/// Fragments that make JSON subtly invalid: wrong types, huge numbers, bad escapes, and repeated or unknown fields.
const JSON_FRAGMENTS: [&[u8]; 12] = [
    b"null",
    b"-1",
    b"1e999",
    b"18446744073709551616",
    b"\"\\ud800\"",
    b"\"\\u0000\"",
    b"{}",
    b"[[[[",
    b"\"epoch\":1,",
    b"\"x\":1,",
    b"true",
    b"0.5",
];

impl Mutator {
    /// Creates a generator that mutates `valid_inputs`.
    pub fn new(seed: u64, valid_inputs: Vec<Vec<u8>>) -> Self {
        Self { state: seed ^ 0x5851_f42d_4c95_7f2d, valid_inputs }
    }

    fn random_below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound.max(1) as u64) as usize
    }

    /// Returns a random valid input with up to three mutations.
    pub fn draw(&mut self) -> Vec<u8> {
        let index = self.random_below(self.valid_inputs.len());
        let mut input = self.valid_inputs[index].clone();
        for _ in 0..self.random_below(4) {
            self.mutate(&mut input);
        }
        input
    }

    fn mutate(&mut self, input: &mut Vec<u8>) {
        let at = self.random_below(input.len() + 1);
        let end = (at + 1 + self.random_below(9)).min(input.len());
        match self.random_below(8) {
            // Flips a bit.
            0 if at < input.len() => input[at] ^= 1 << self.random_below(8),
            // Overwrites a byte.
            1 if at < input.len() => input[at] = BOUNDARY_BYTES[self.random_below(BOUNDARY_BYTES.len())],
            // Deletes a range.
            2 => drop(input.drain(at.min(end)..end)),
            // Repeats a range.
            3 => {
                let copied = input[at.min(end)..end].to_vec();
                input.splice(at..at, copied);
            }
            4 => input.truncate(at),
            5 => {
                let fragment = JSON_FRAGMENTS[self.random_below(JSON_FRAGMENTS.len())];
                input.splice(at..at, fragment.iter().copied());
            }
            // Replaces the rest with the end of another valid input.
            6 => {
                let other = self.random_below(self.valid_inputs.len());
                let from = self.random_below(self.valid_inputs[other].len() + 1);
                input.truncate(at);
                input.extend_from_slice(&self.valid_inputs[other][from..]);
            }
            _ => {
                let byte = self.random_below(256) as u8;
                input.insert(at, byte);
            }
        }
    }
}
