//! Makes all randomness of a run depend on its seed.
//!
//! The simulation's own choices come from an [`Rng`]. The order of hash maps, the jitter of retries and the choice of
//! `select!` come from the C library's `getrandom`, so this file replaces that function with one that is seeded per
//! thread. Neither is suitable for secrets.

use std::{cell::Cell, io::Read};

/// A SplitMix64 random number generator.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5851_f42d_4c95_7f2d)
    }

    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..bound`, or 0 if that range is empty.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound.max(1)
    }

    /// Returns a number in `from..to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to - from)
    }

    /// Returns true with a probability of one in `odds`.
    pub fn one_in(&mut self, odds: u64) -> bool {
        self.below(odds) == 0
    }

    /// Returns a random element of `choices`.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

thread_local! {
    /// `None` on threads that use real randomness.
    static THREAD_RNG_STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds `getrandom` on this thread. Call it before the thread uses any randomness, because std creates its hash keys,
/// and `rand` its generator, only once per thread.
pub fn seed_thread(seed: u64) {
    THREAD_RNG_STATE.set(Some(seed));
}

fn fill(buffer: &mut [u8]) {
    let Some(state) = THREAD_RNG_STATE.get() else {
        let mut urandom = std::fs::File::open("/dev/urandom").expect("the system's randomness");
        urandom.read_exact(buffer).expect("the system's randomness");
        return;
    };
    let mut rng = Rng(state);
    for chunk in buffer.chunks_mut(8) {
        let bytes = rng.next_u64().to_le_bytes();
        chunk.copy_from_slice(&bytes[..chunk.len()]);
    }
    THREAD_RNG_STATE.set(Some(rng.0));
}

/// Replaces the C library's function, which std and the `getrandom` crate call.
///
/// # Safety
/// `buffer` must be valid for writing `length` bytes.
#[allow(unsafe_code, reason = "all sources of randomness call this symbol, and there is no safe way to replace it")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    if length > 0 {
        // SAFETY: the caller guarantees that `buffer` holds `length` bytes, and `write_bytes` initializes them.
        let bytes = unsafe {
            std::ptr::write_bytes(buffer, 0, length);
            std::slice::from_raw_parts_mut(buffer, length)
        };
        fill(bytes);
    }
    length.cast_signed()
}

/// Spawns empty tasks until tokio's next task id, which is process-wide, is a multiple of 64.
///
/// Turmoil, the network simulator, crashes a host by shutting down its tokio runtime. The runtime then drops its tasks
/// in an order that depends on each task's id modulo a small power of two. Without this alignment, the order in which a
/// crashed host's connections close would depend on earlier runs in the process.
pub fn align_task_ids() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    loop {
        let id = runtime.block_on(async { tokio::spawn(async {}).id().to_string() });
        let id: u64 = id.parse().expect("a number");
        if id % 64 == 63 {
            break;
        }
    }
}
