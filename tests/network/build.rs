//! Exports the seeded `getrandom` of src/model/entropy.rs, so that libraries which resolve it at run time find it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
}
