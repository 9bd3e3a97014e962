//! Finds the programs under test next to the running test, and builds them when they are missing or stale.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
    time::SystemTime,
};

/// Returns the path of this workspace's `ratifyd`. The environment variable `RATIFYD` overrides it.
///
/// # Panics
/// If the program cannot be found or built.
pub fn ratifyd() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    let find = || find_or_build("ratifyd", "ratified-coordinator");
    FOUND.get_or_init(|| env::var_os("RATIFYD").map_or_else(find, PathBuf::from))
}

/// Returns the path of this workspace's `ratify`.
///
/// # Panics
/// If the program cannot be found or built.
pub fn ratify() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| find_or_build("ratify", "ratified-cli"))
}

/// Returns the path of a workspace program in the running test's profile. Builds it if it is missing or stale.
///
/// # Panics
/// If the program cannot be found or built.
pub fn find_or_build(name: &str, package: &str) -> PathBuf {
    let test = env::current_exe().expect("a running test has a path");
    // target/<profile>/deps/<test>, or target/<profile>/<binary>
    let mut profile = test.parent().expect("an executable is in a directory");
    if profile.ends_with("deps") {
        profile = profile.parent().expect("deps is in the profile's directory");
    }
    let binary = profile.join(name);
    if !is_fresh(&binary) {
        build(name, package, profile);
    }
    assert!(binary.is_file(), "{} is missing after the build", binary.display());
    binary
}

/// Returns whether the binary is at least as new as every source in cargo's dependency file, `<binary>.d`.
fn is_fresh(binary: &Path) -> bool {
    let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
    let Some(built) = modified(binary) else { return false };
    let Ok(sources) = std::fs::read_to_string(binary.with_extension("d")) else { return false };
    let Some((_, sources)) = sources.split_once(": ") else { return false };
    sources.split_whitespace().all(|source| modified(Path::new(source)).is_some_and(|time: SystemTime| time <= built))
}

fn build(binary: &str, package: &str, profile: &Path) {
    let target = profile.parent().expect("a profile is in the target directory");
    let name = profile.file_name().and_then(|n| n.to_str()).unwrap_or("debug");
    let name = if name == "debug" { "dev" } else { name };
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args(["build", "-p", package, "--bin", binary, "--profile", name])
        .arg("--target-dir")
        .arg(target)
        .args(["--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")])
        .status()
        .expect("cargo can be run");
    assert!(status.success(), "{binary} cannot be built: {status}");
}
