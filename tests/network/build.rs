//! The simulation replaces the C library's `getrandom` with a deterministic version, in `src/model/entropy.rs`. Some
//! libraries look that function up at run time, so the executable must export it as a dynamic symbol.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
}
