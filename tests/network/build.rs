//! Makes the executables of this package export the symbol `getrandom`.
//!
//! A simulation run must depend only on its random seed, so `src/model/entropy.rs` defines a deterministic replacement
//! for the C library's `getrandom`. Some libraries look that function up by name at run time. Such a lookup sees only
//! exported symbols, so without this linker flag it would find the C library's version.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
}
