//! Checks that the modules of each crate on the commit path, and of the file connectors, depend one way.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure here is a failed test")]

mod imports;

use std::{collections::BTreeSet, path::Path};

use self::imports::{Imports, Module};

/// The most files that may import each other in a circle.
const MAX_CYCLE: usize = 5;

// In each list, a module may use only those before it.

#[rustfmt::skip]
const PROTOCOL: &[&str] = &[
    "escaped", "location", "redact", "forwarding", "job_position", "trace", "json", "ids", "value", "txn_state",
    "check_back", "store", "backup", "response", "request", "access",
];

const CORE: &[&str] = &["types", "client_map", "preserver", "waiting", "state", "requests", "machine", "recovery"];

#[rustfmt::skip]
const CLUSTER: &[&str] = &[
    "limits", "partition", "etcd", "schema", "machine", "membership", "ownership", "compaction", "log", "migration",
    "routing",
];

#[rustfmt::skip]
const SERVER: &[&str] = &[
    "clock", "secure_file", "systemd", "config", "tls", "access", "store", "telemetry", "reload", "writer", "error",
    "partitions", "cluster", "backup", "migration", "ui", "http", "coordinator", "spi",
];

#[rustfmt::skip]
const RUNTIME: &[&str] = &[
    // Leaves.
    "plural", "redact", "boxed", "ids", "store_identity", "span", "warnings", "error", "disk", "drill",
    "value", "backoff",
    // The pending ids, and the coordinator's HTTP API.
    "pending", "api",
    // The traits of sources and sinks, and the helpers and adapters that implement them.
    "connector",
    // The commit protocol.
    "commit",
    // `JobSink`, `EngineSink`, `Client`, and the other ways into a transaction.
    "caller_loop", "client", "participant", "half",
    "testkit",
    // The driver, its steps and its commands.
    "job",
    // What our own connectors need besides the public API.
    "spi",
];

// A single file that one of these three does not list comes before all that it lists.

const JOB: &[&str] =
    &["state", "step", "sources", "rejects", "driver", "definition", "advice", "checks", "run", "commands", "builder"];

#[rustfmt::skip]
const COMMIT: &[&str] = &[
    "metrics", "error", "task", "policy", "formats", "rules", "destination", "claims", "settle", "write", "takeover",
    "standby", "recover", "inspect", "sinks", "operate",
];

const FILES: &[&str] =
    &["bytes", "records", "rotation", "directory", "sources", "lines", "json", "csv", "batches", "sink"];

fn imports_of(source_dir: &str) -> Imports {
    imports::of_crate(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(source_dir))
}

/// Describes each import from a later child of `parent`. A child that is not listed comes first.
fn upward_imports(imports: &Imports, parent: &[&str], order: &[&str]) -> Vec<String> {
    let is_inside = |module: &Module| module.len() > parent.len() && module[..parent.len()] == *parent;
    let rank = |module: &Module| order.iter().position(|listed| *listed == module[parent.len()]);
    let mut wrong = Vec::new();
    for (module, used) in imports.iter().filter(|(module, _)| is_inside(module)) {
        let is_in_folder = module.len() > parent.len() + 1;
        assert!(rank(module).is_some() || !is_in_folder, "add the folder of {} to its list", module.join("::"));
        for other in used.iter().filter(|other| is_inside(other) && rank(other) > rank(module)) {
            wrong.push(format!("{} uses {}", module.join("::"), other.join("::")));
        }
    }
    wrong
}

fn reachable<'a>(imports: &'a Imports, start: &Module) -> BTreeSet<&'a Module> {
    let mut found = BTreeSet::new();
    let mut unvisited = Vec::from_iter(&imports[start]);
    while let Some(module) = unvisited.pop() {
        if found.insert(module) {
            unvisited.extend(&imports[module]);
        }
    }
    found
}

/// The sets of more than [`MAX_CYCLE`] files that import each other, with a file below `parent`.
fn long_cycles(imports: &Imports, parent: &[&str]) -> BTreeSet<Vec<String>> {
    let mut cycles = BTreeSet::new();
    for module in imports.keys().filter(|module| module.len() >= parent.len() && module[..parent.len()] == *parent) {
        let mut cycle = reachable(imports, module);
        cycle.retain(|other| reachable(imports, other).contains(module));
        if cycle.len() > MAX_CYCLE {
            cycles.insert(cycle.iter().map(|module| module.join("::")).collect());
        }
    }
    cycles
}

#[test]
fn each_module_uses_only_earlier_ones() {
    for (source_dir, order) in [
        ("sdk/protocol/src", PROTOCOL),
        ("coordinator/core/src", CORE),
        ("coordinator/cluster/src", CLUSTER),
        ("coordinator/src", SERVER),
        ("sdk/runtime/src", RUNTIME),
    ] {
        let imports = imports_of(source_dir);
        for name in imports.keys().filter_map(|module| module.first()) {
            assert!(order.contains(&name.as_str()), "add {source_dir}/{name} to its list");
        }
        assert_eq!(upward_imports(&imports, &[], order), [""; 0], "{source_dir}");
    }
}

#[test]
fn each_folder_of_job_uses_only_earlier_ones() {
    assert_eq!(upward_imports(&imports_of("sdk/runtime/src"), &["job"], JOB), [""; 0]);
}

#[test]
fn the_commit_path_is_layered_and_has_no_long_cycle() {
    let imports = imports_of("sdk/runtime/src");
    assert_eq!(upward_imports(&imports, &["commit"], COMMIT), [""; 0]);
    assert_eq!(long_cycles(&imports, &["commit"]), BTreeSet::new());
}

#[test]
fn the_file_connectors_are_layered_and_have_no_long_cycle() {
    let mut imports = imports_of("sdk/connectors/files/src");
    // It only re-exports, and nothing in the crate uses it.
    imports.remove(&["spi".to_owned()][..]);
    assert_eq!(upward_imports(&imports, &[], FILES), [""; 0]);
    assert_eq!(long_cycles(&imports, &[]), BTreeSet::new());
}

#[test]
fn an_upward_import_is_found_through_a_re_export_and_in_an_expression() {
    let imports = imports::of_sources([
        ("lib.rs", "pub use self::high::{Thing, inner::other};"),
        ("high/mod.rs", "pub struct Thing;"),
        ("high/inner.rs", "use super::Thing;\npub fn other() {}"),
        ("low/mod.rs", "use crate::{\n    Thing,\n};\nfn f() { crate::other(); }\n// crate::high::inner"),
    ]);
    assert_eq!(upward_imports(&imports, &[], &["low", "high"]), ["low uses high", "low uses high::inner"]);
    assert_eq!(upward_imports(&imports, &[], &["high", "low"]), [""; 0]);
}

#[test]
fn a_cycle_is_long_from_six_files_on() {
    for (files, expected) in [(5, 0), (6, 1)] {
        let sources =
            (0..files).map(|at| (format!("m{at}.rs"), format!("use crate::m{}::Item{at};", (at + 1) % files)));
        assert_eq!(long_cycles(&imports::of_sources(sources), &[]).len(), expected);
    }
}
