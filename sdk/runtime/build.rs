//! Rejects an unsupported system with one message, instead of an error for each missing Unix API.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!(
            "cargo::error=Ratified needs a Unix system, such as Linux or macOS. On Windows, build and run it in WSL 2 \
             or a Linux container."
        );
    }
}
