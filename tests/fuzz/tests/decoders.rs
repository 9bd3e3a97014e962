//! Runs each fuzz target on a bounded number of inputs. `fuzz/` runs the same targets without a limit.
#![allow(clippy::expect_used, reason = "a failure here is a failed test")]

use ratified_fuzz_targets::{Mutator, TARGETS, Target};

/// The number of inputs for each decoder. `RATIFIED_FUZZ_INPUTS` overrides it, and `RATIFIED_FUZZ_SEED` selects other
/// inputs, as in `scripts/campaign decoders`.
const INPUTS: u64 = 1_000;

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn decoders_never_panic_and_accepted_values_round_trip() {
    let seed = env_number("RATIFIED_FUZZ_SEED", 1);
    let inputs = env_number("RATIFIED_FUZZ_INPUTS", INPUTS);
    println!("{inputs} inputs for each decoder, RATIFIED_FUZZ_SEED={seed}");
    let fuzz_target = &|(name, target, seeds): &Target| {
        for valid in seeds() {
            target(&valid);
        }
        let mut mutator = Mutator::new(seed, seeds());
        for number in 0..inputs {
            let input = mutator.draw();
            let result = std::panic::catch_unwind(|| target(&input));
            assert!(result.is_ok(), "{name}: input {number}: {}", input.escape_ascii());
        }
    };
    std::thread::scope(|scope| {
        for target in &TARGETS {
            scope.spawn(move || fuzz_target(target));
        }
    });
}

#[test]
fn seed_inputs_are_accepted() {
    let bytes = ratified_fuzz_targets::store_seeds().remove(0);
    let (length, rest) = bytes.split_first().expect("a length");
    let (key, value) = rest.split_at(usize::from(*length));
    assert!(ratified_coordinator::spi::store::codec::decode(key, value).is_ok());
    let mut newer = value.to_vec();
    newer[0] = 6;
    let error = ratified_coordinator::spi::store::codec::decode(key, &newer).expect_err("a newer version is rejected");
    assert!(error.to_string().contains("unknown version 6"), "{error}");
    for file in ratified_fuzz_targets::pending_seeds() {
        let client = "job.0".parse().expect("a name");
        assert!(ratified_runtime::spi::inspect::read(&file, &client).is_ok());
    }
}
