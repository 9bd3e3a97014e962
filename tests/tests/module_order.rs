//! Checks that the modules of each crate on the commit path depend one way.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a failure here is a failed test")]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

// In each list, a module may use only those before it.

#[rustfmt::skip]
const PROTOCOL: &[&str] = &[
    "escaped", "forwarding", "job_position", "trace", "json", "ids", "value", "txn_state", "check_back", "store", "backup",
    "response", "request", "access",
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
    "beginning", "plural", "redact", "boxed", "ids", "store_identity", "span", "warnings", "error", "disk", "drill", "value", "backoff",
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
    // The built-in connectors.
    "files", "topic",
    // What our own connectors need besides the public API.
    "spi",
];

/// The folders of the runtime's `job`. Its single files come before all of them.
const JOB_ORDER: &[&str] =
    &["state", "step", "sources", "rejects", "driver", "definition", "advice", "checks", "run", "commands", "builder"];

fn in_workspace(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// The Rust files of a library, without its root, its tests and the binary `ratifyd`.
fn sources(path: &Path) -> Vec<PathBuf> {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if name.ends_with("tests") || ["src/lib.rs", "src/main.rs", "src/cli"].iter().any(|other| path.ends_with(other)) {
        Vec::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        vec![path.to_owned()]
    } else {
        Vec::new()
    }
}

/// A file without its comments and tests, and without public paths: those in macros, and that of the file sources.
fn code(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.split("\nmod tests {").next().unwrap().lines().map(str::trim);
    let is_code = |line: &&str| !["//", "pub use crate::files::"].iter().any(|start| line.starts_with(start));
    Vec::from_iter(lines.filter(is_code)).join(" ").replace("$crate::", "")
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

/// The first segment of each path after `root`, as in `crate::a::x` and `crate::{a::{x, y}, b}`.
fn used_modules<'a>(code: &'a str, root: &str) -> Vec<&'a str> {
    let mut modules = Vec::new();
    for path in code.split(root).skip(1) {
        modules.push(first_word(path));
        let mut depth = 0;
        for (at, c) in path.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (0, _) => break,
                (1, '{' | ',') => modules.push(first_word(&path[at + 1..])),
                _ => {}
            }
        }
    }
    modules.retain(|module| !module.is_empty());
    modules
}

/// Describes each import of a later module.
fn upward_imports(source_dir: &str, order: &[&str]) -> Vec<String> {
    let root = in_workspace(source_dir);
    let rank = |module: &str| order.iter().position(|listed| *listed == module);
    let mut wrong = Vec::new();
    for path in sources(&root) {
        let relative = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let own = rank(first_word(relative)).unwrap_or_else(|| panic!("add {source_dir}/{relative} to its list"));
        let code = code(&path);
        let mut used = used_modules(&code, "crate::");
        let depth = relative.trim_end_matches("/mod.rs").split('/').count();
        used.extend(used_modules(&code, &"super::".repeat(depth)));
        // A name that is not listed is a re-export at the root, which would hide its module.
        used.retain(|module| rank(module).is_none_or(|other| other > own));
        wrong.extend(used.iter().map(|module| format!("{source_dir}/{relative} uses {module}")));
    }
    wrong
}

#[test]
fn each_module_uses_only_earlier_ones() {
    let wrong = [
        upward_imports("sdk/protocol/src", PROTOCOL),
        upward_imports("coordinator/core/src", CORE),
        upward_imports("coordinator/cluster/src", CLUSTER),
        upward_imports("coordinator/src", SERVER),
        upward_imports("sdk/runtime/src", RUNTIME),
    ]
    .concat();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn no_earlier_module_uses_the_file_connectors_through_their_public_path_in_job() {
    let root = in_workspace("sdk/runtime/src");
    let file_connectors = Vec::from_iter(sources(&root.join("files")).iter().map(|path| code(path))).join(" ");
    let file_types = Vec::from_iter(file_connectors.split("pub struct ").skip(1).map(first_word));
    let earlier = Vec::from_iter(RUNTIME.iter().copied().take_while(|module| *module != "files"));
    let mut wrong = sources(&root);
    wrong.retain(|path| earlier.contains(&first_word(path.strip_prefix(&root).unwrap().to_str().unwrap())));
    wrong.retain(|path| used_modules(&code(path), "job::").iter().any(|name| file_types.contains(name)));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The module of each name that `job/mod.rs` imports from its own modules.
fn job_exports(code: &str) -> BTreeMap<&str, &str> {
    let mut exports = BTreeMap::new();
    for statement in code.split("use self::").skip(1) {
        let tree = statement.split(';').next().unwrap().trim_start_matches('{');
        let mut module = None;
        let mut depth = 0;
        for part in tree.split_inclusive([',', '{', '}', ':']) {
            let word = first_word(part);
            if !word.is_empty() {
                exports.insert(word, *module.get_or_insert(word));
            }
            depth += i32::from(part.ends_with('{')) - i32::from(part.ends_with('}'));
            if depth == 0 && part.ends_with(',') {
                module = None;
            }
        }
    }
    exports
}

#[test]
fn each_folder_of_job_uses_only_earlier_ones() {
    let root = in_workspace("sdk/runtime/src/job");
    let rank = |module: &str| JOB_ORDER.iter().position(|listed| *listed == module);
    let root_code = code(&root.join("mod.rs"));
    let exports = job_exports(&root_code);
    assert_eq!(["JobBuilder", "RunError", "JobCommand"].map(|name| exports[name]), ["builder", "run", "commands"]);
    let mut wrong = Vec::new();
    for path in sources(&root) {
        let relative = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let own = rank(first_word(relative));
        assert!(own.is_some() || !relative.contains('/'), "add the folder of {relative} to JOB_ORDER");
        // A visibility such as `pub(in crate::job::driver)` names the file's own folder, so it passes.
        let code = code(&path);
        let depth = relative.trim_end_matches("/mod.rs").split('/').count();
        let used = [used_modules(&code, "job::"), used_modules(&code, &"super::".repeat(depth))].concat();
        let upward = used.into_iter().filter(|name| rank(exports.get(name).unwrap_or(name)) > own);
        wrong.extend(upward.map(|name| format!("{relative} uses {name}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn paths_are_found_in_groups_and_expressions() {
    let code = "use crate::{a::{x, y}, b, }; fn f() { crate::c::g(1, z); }";
    assert_eq!(used_modules(code, "crate::"), ["a", "b", "c"]);
}
