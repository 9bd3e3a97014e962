//! Cargo does not compile the Java programs that the benchmarks run. `scripts/campaign peers` runs this test.

use std::fs;

use ratified_compare::{java_classpath, workspace};

#[test]
fn every_java_peer_compiles() {
    let mut compiled = Vec::new();
    for entry in fs::read_dir(workspace().join("tests/bench/compare/peers")).unwrap() {
        let entry = entry.unwrap();
        if entry.path().join("pom.xml").exists() {
            let peer = entry.file_name().into_string().unwrap();
            java_classpath(&peer).unwrap();
            compiled.push(peer);
        }
    }
    assert!(!compiled.is_empty(), "found no Java peer");
}
