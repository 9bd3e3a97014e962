//! A copy of the workspace in which defects are seeded: the product has none.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fs, io,
    path::{Path, PathBuf, absolute},
    process::Command,
};

use toml::{Table, Value};

use super::source_edits::{Defect, Test, apply_defects, listed_defects};

/// Where the copied packages are, below the copy's root. Their paths must differ from the originals': Cargo tells
/// packages of workspaces apart by these, and both keep what they build in one directory.
const TREE: &str = "tree";
/// What the copy has in place of the workspace's files, or beside them.
const OVERLAY: &str = "tests/simulation/overlay";
/// A module of each package that has defects: which one is on.
const SWITCH: &str = include_str!("../../seeded.rs");

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Cargo in a copy of this workspace, below its target directory, with every defect that is listed. What it is to do is up to
/// the caller.
///
/// # Errors
/// See [`update_copy`].
pub fn cargo_command() -> Result<Command, Box<dyn Error>> {
    let root = absolute(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))?;
    let target = absolute(env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from))?;
    let copy = target.join("seeded");
    update_copy(&root, &copy, &listed_defects())?;
    // Dependencies are the workspace's own, built once for both; what is made of the copy stays apart.
    let build = env::var_os("CARGO_BUILD_BUILD_DIR").map_or(target, PathBuf::from);
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["--offline", "--locked"]).current_dir(&copy);
    cargo.env("CARGO_BUILD_BUILD_DIR", build).env("CARGO_TARGET_DIR", copy.join("target"));
    Ok(cargo)
}

/// Brings the copy in `into` of the workspace in `root` up to date. What is as it should be is left alone, so that a
/// second build has little to do.
///
/// # Errors
/// A defect does not fit the sources, or a file cannot be read or written.
pub fn update_copy(root: &Path, into: &Path, defects: &[Defect]) -> Result<(), Box<dyn Error>> {
    let mut manifest: Table = fs::read_to_string(root.join("Cargo.toml"))?.parse()?;
    let mut files = Files::new();
    for member in move_members(&mut manifest) {
        read_below(root, Path::new(&member), &mut files)?;
    }
    remove_optimization(&mut manifest);
    seed_files(defects, &mut files)?;
    add_unit_tests(defects, &mut files);
    let overlay: Vec<_> = files.extract_if(.., |path, _| path.starts_with(OVERLAY)).collect();
    for (path, content) in overlay {
        files.insert(path.strip_prefix(OVERLAY)?.to_owned(), content);
    }
    write_all(&into.join(TREE), &files)?;
    write(&into.join("Cargo.toml"), manifest.to_string().as_bytes())?;
    write(&into.join("Cargo.lock"), &fs::read(root.join("Cargo.lock"))?)?;
    Ok(())
}

/// Makes the manifest name the packages where the copy has them, and returns where they are in the workspace.
fn move_members(manifest: &mut Table) -> Vec<String> {
    let Some(Value::Table(workspace)) = manifest.get_mut("workspace") else { return Vec::new() };
    workspace.remove("exclude");
    let dependencies = workspace.get_mut("dependencies").and_then(Value::as_table_mut);
    for (_, dependency) in dependencies.into_iter().flatten() {
        if let Some(Value::String(path)) = dependency.get_mut("path") {
            *path = format!("{TREE}/{path}");
        }
    }
    let mut members = Vec::new();
    for member in workspace.get_mut("members").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Value::String(path) = member {
            members.push(path.clone());
            *path = format!("{TREE}/{path}");
        }
    }
    members
}

/// The copy runs about one seed per defect, so optimizing its own packages would take longer than it saves.
fn remove_optimization(manifest: &mut Table) {
    let packages = manifest.get_mut("profile").and_then(|profiles| profiles.get_mut("dev")?.get_mut("package"));
    if let Some(Value::Table(packages)) = packages {
        packages.retain(|name, _| !name.starts_with("ratified-"));
    }
}

fn read_below(root: &Path, directory: &Path, files: &mut Files) -> io::Result<()> {
    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let name = entry.file_name();
        let path = directory.join(&name);
        if entry.file_type()?.is_file() {
            files.insert(path, fs::read(entry.path())?);
        } else if entry.file_type()?.is_dir() && name != "target" && !name.to_string_lossy().starts_with('.') {
            read_below(root, &path, files)?;
        }
    }
    Ok(())
}

fn seed_files(defects: &[Defect], files: &mut Files) -> Result<(), Box<dyn Error>> {
    let named: BTreeSet<_> = defects.iter().flat_map(|defect| &defect.changes).map(|change| &change.file).collect();
    let mut sources = BTreeMap::new();
    for file in &named {
        if let Some(content) = files.get(Path::new(file)) {
            sources.insert(file.to_string(), String::from_utf8(content.clone())?);
        }
    }
    apply_defects(defects, &mut sources).map_err(|misfits| {
        let lines: Vec<_> = misfits.iter().map(ToString::to_string).collect();
        lines.join("\n")
    })?;
    files.extend(sources.into_iter().map(|(file, text)| (file.into(), text.into_bytes())));
    let packages: BTreeSet<_> = named.iter().filter_map(|file| Some(file.split_once("/src/")?.0)).collect();
    for src in packages.into_iter().map(|package| Path::new(package).join("src")) {
        let crates = ["lib.rs", "main.rs"].map(|name| src.join(name));
        let root = crates.into_iter().find(|root| files.contains_key(root));
        if let Some(root) = root.and_then(|root| files.get_mut(&root)) {
            root.extend_from_slice(b"\npub mod seeded;\n");
        }
        files.insert(src.join("seeded.rs"), SWITCH.into());
    }
    Ok(())
}

/// Gives the unit tests that catch defects a target with a name.
fn add_unit_tests(defects: &[Defect], files: &mut Files) {
    let tests = defects.iter().filter_map(|defect| defect.caught_by.as_ref());
    let units: BTreeSet<_> =
        tests.filter_map(|test| Some((Test::target_in_copy(test), test.unit_test_crate()?))).collect();
    for (name, (package, file)) in units {
        if let Some(manifest) = files.get_mut(&Path::new(package).join("Cargo.toml")) {
            let target = format!("\n[[test]]\nname = \"{name}\"\npath = \"{file}\"\n");
            manifest.extend_from_slice(target.as_bytes());
        }
    }
}

/// Writes these files and removes all others.
fn write_all(into: &Path, files: &Files) -> io::Result<()> {
    let mut there = Files::new();
    if into.exists() {
        read_below(into, Path::new(""), &mut there)?;
    }
    for path in there.keys().filter(|path| !files.contains_key(*path)) {
        fs::remove_file(into.join(path))?;
    }
    files.iter().try_for_each(|(path, content)| write(&into.join(path), content))
}

/// Writes a file unless it is as it should be: Cargo builds anew what was written later.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|there| there == content) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::defects::source_edits::Change;

    const CORE: &str = "coordinator/core/src/lib.rs";
    const MANIFEST: &str = "[workspace]\nmembers = [\"coordinator/core\", \"tests/simulation\"]\nexclude = [\"fuzz\"]\n\n\
                            [workspace.dependencies]\nratified-core = { path = \"coordinator/core\" }\nserde = \"1\"\n";

    fn workspace() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, content) in [
            ("Cargo.toml", MANIFEST),
            ("Cargo.lock", "locked"),
            ("coordinator/core/Cargo.toml", "[package]\n"),
            (CORE, "mod rules;\n"),
            ("coordinator/core/src/rules.rs", "fn rule() { check(); }"),
            ("coordinator/core/target/built", "is left behind"),
            ("tests/simulation/src/which.rs", "none"),
            ("tests/simulation/overlay/tests/simulation/src/which.rs", "all"),
        ] {
            write(&root.path().join(path), content.as_bytes()).unwrap();
        }
        root
    }

    fn defect(find: &str) -> Defect {
        let file = "coordinator/core/src/rules.rs".to_owned();
        let change = Change { file, find: find.to_owned(), put: "if !SEEDED { FOUND }".to_owned() };
        let caught_by = Some(Test { target: CORE.to_owned(), name: "rules::tests::a_rule".to_owned() });
        let (name, breaks) = ("A".to_owned(), String::new());
        Defect { name, breaks, seed: None, model_checking: false, caught_by, changes: vec![change] }
    }

    fn files(copy: &Path) -> Vec<(String, String)> {
        let mut files = Files::new();
        read_below(copy, Path::new(""), &mut files).unwrap();
        files.into_iter().map(|(path, is)| (path.display().to_string(), String::from_utf8(is).unwrap())).collect()
    }

    #[test]
    fn a_copy_has_the_packages_elsewhere_the_defects_and_the_overlay() {
        let (root, copy) = (workspace(), tempfile::tempdir().unwrap());
        update_copy(root.path(), copy.path(), &[defect("check();")]).unwrap();
        let mut files = files(copy.path());
        let (_, manifest) = files.remove(1);
        let manifest: Table = manifest.parse().unwrap();
        assert_eq!(
            manifest,
            MANIFEST
                .replace("\"coordinator", "\"tree/coordinator")
                .replace("\"tests", "\"tree/tests")
                .replace("exclude = [\"fuzz\"]\n", "")
                .parse()
                .unwrap()
        );
        let expected = [
            ("Cargo.lock", "locked"),
            (
                "tree/coordinator/core/Cargo.toml",
                "[package]\n\n[[test]]\nname = \"coordinator_core_units\"\npath = \"src/lib.rs\"\n",
            ),
            ("tree/coordinator/core/src/lib.rs", "mod rules;\n\npub mod seeded;\n"),
            ("tree/coordinator/core/src/rules.rs", "fn rule() { if !crate::seeded::is_on(0) { check(); } }"),
            ("tree/coordinator/core/src/seeded.rs", SWITCH),
            ("tree/tests/simulation/src/which.rs", "all"),
        ];
        assert_eq!(files, expected.map(|(path, content)| (path.to_owned(), content.to_owned())));
    }

    #[test]
    fn a_second_copy_writes_what_has_changed_and_removes_what_is_gone() {
        let (root, copy) = (workspace(), tempfile::tempdir().unwrap());
        update_copy(root.path(), copy.path(), &[defect("check();")]).unwrap();
        let lib = copy.path().join(TREE).join(CORE);
        let before = fs::metadata(&lib).unwrap().modified().unwrap();
        fs::remove_file(root.path().join("tests/simulation/src/which.rs")).unwrap();
        fs::remove_dir_all(root.path().join("tests/simulation/overlay")).unwrap();
        write(&root.path().join("coordinator/core/src/rules.rs"), b"fn rule() { check(); more(); }").unwrap();
        update_copy(root.path(), copy.path(), &[defect("more();")]).unwrap();
        let names: Vec<_> = files(copy.path()).into_iter().map(|(path, _)| path).collect();
        let rules = "tree/coordinator/core/src/rules.rs";
        let of_core = ["Cargo.toml", "src/lib.rs", "src/rules.rs", "src/seeded.rs"];
        let of_core = of_core.map(|name| format!("tree/coordinator/core/{name}"));
        assert_eq!(names, [&["Cargo.lock".to_owned(), "Cargo.toml".to_owned()], &of_core[..]].concat());
        assert_eq!(
            fs::read_to_string(copy.path().join(rules)).unwrap(),
            "fn rule() { check(); if !crate::seeded::is_on(0) { more(); } }"
        );
        assert_eq!(fs::metadata(&lib).unwrap().modified().unwrap(), before, "it was as it should be");
    }

    #[test]
    fn a_defect_that_does_not_fit_is_named() {
        let (root, copy) = (workspace(), tempfile::tempdir().unwrap());
        let error = update_copy(root.path(), copy.path(), &[defect("gone();")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "A: coordinator/core/src/rules.rs does not have it: `gone();`; bring its entry in \
             tests/simulation/defects.toml up to date"
        );
    }
}
