//! Maintains a copy of the workspace that contains the deliberate bugs of `defects.toml`, in `target/seeded`.
//!
//! Tests run in that copy to prove that they detect each bug, while the real sources stay free of them. The copy
//! differs from the real sources in three ways:
//!
//! 1. Each defect's text edits are applied, guarded by a runtime switch. Each edited package gets the module `seeded`
//!    (meaning "planted"), which holds that switch, so one build serves all defects.
//! 2. A package whose unit tests must catch a defect gets a named test target for them. Cargo can then build those
//!    tests without the unit tests of all other packages.
//! 3. The files in `tests/simulation/overlay` replace their originals.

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

/// The directory of the copied packages, below the copy's root. The real workspace and the copy share one build
/// directory, in which Cargo identifies a package by its path within its workspace. Without this extra level, a package
/// and its copy would have the same path, and would overwrite each other's build results.
const TREE: &str = "tree";
/// Files that replace or extend those of the copy. Their paths below this directory mirror the workspace.
const OVERLAY: &str = "tests/simulation/overlay";
/// The source of the module `seeded`, which holds the active defect.
const SEEDED_MODULE: &str = include_str!("../../seeded.rs");

/// File contents by relative path.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Updates the copy, and returns a Cargo command that runs in it. The caller adds the subcommand.
///
/// # Errors
/// See [`update_copy`].
pub fn cargo_command() -> Result<Command, Box<dyn Error>> {
    let root = absolute(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))?;
    let target = absolute(env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from))?;
    let copy = target.join("seeded");
    update_copy(&root, &copy, &listed_defects())?;
    // Cargo puts intermediate files in the build directory, and final binaries in the target directory. Sharing the
    // first lets the copy reuse the compiled dependencies. A separate target directory keeps its defective binaries
    // apart from the real ones.
    let build_dir = env::var_os("CARGO_BUILD_BUILD_DIR").map_or(target, PathBuf::from);
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg("--locked").current_dir(&copy);
    cargo.env("CARGO_BUILD_BUILD_DIR", build_dir).env("CARGO_TARGET_DIR", copy.join("target"));
    Ok(cargo)
}

/// Creates or updates the copy, in directory `copy`, of the workspace in `root`. Unchanged files are not written again,
/// so that the next build is incremental.
///
/// # Errors
/// A defect's edit does not match the sources, or a file cannot be read or written.
pub fn update_copy(root: &Path, copy: &Path, defects: &[Defect]) -> Result<(), Box<dyn Error>> {
    // Read the files of all workspace members into memory, and edit them there.
    let mut manifest: Table = fs::read_to_string(root.join("Cargo.toml"))?.parse()?;
    let mut files = Files::new();
    for member in relocate_members(&mut manifest) {
        read_tree(root, Path::new(&member), &mut files)?;
    }
    remove_optimization(&mut manifest);
    add_defects(defects, &mut files)?;
    add_unit_test_targets(defects, &mut files);
    // Move each overlay file to the path of the file that it replaces.
    let overlay: Vec<_> = files.extract_if(.., |path, _| path.starts_with(OVERLAY)).collect();
    for (path, content) in overlay {
        files.insert(path.strip_prefix(OVERLAY)?.to_owned(), content);
    }
    // Write the result to disk.
    sync_directory(&copy.join(TREE), &files)?;
    write_if_changed(&copy.join("Cargo.toml"), manifest.to_string().as_bytes())?;
    write_if_changed(&copy.join("Cargo.lock"), &fs::read(root.join("Cargo.lock"))?)?;
    Ok(())
}

/// Points the manifest's members and path dependencies into [`TREE`]. Returns the members' original paths.
fn relocate_members(manifest: &mut Table) -> Vec<String> {
    let Some(Value::Table(workspace)) = manifest.get_mut("workspace") else { return Vec::new() };
    workspace.remove("exclude");
    if let Some(Value::Table(dependencies)) = workspace.get_mut("dependencies") {
        for (_, dependency) in dependencies {
            if let Some(Value::String(path)) = dependency.get_mut("path") {
                *path = format!("{TREE}/{path}");
            }
        }
    }
    let mut original_paths = Vec::new();
    if let Some(Value::Array(members)) = workspace.get_mut("members") {
        for member in members {
            if let Value::String(path) = member {
                original_paths.push(path.clone());
                *path = format!("{TREE}/{path}");
            }
        }
    }
    original_paths
}

/// Removes the profile overrides that optimize the workspace's own packages. The copy simulates only about one random
/// seed per defect, so optimizing would take longer than it saves.
fn remove_optimization(manifest: &mut Table) {
    let packages = manifest.get_mut("profile").and_then(|profiles| profiles.get_mut("dev")?.get_mut("package"));
    if let Some(Value::Table(packages)) = packages {
        packages.retain(|name, _| !name.starts_with("ratified-"));
    }
}

/// Adds the files below `root/directory` to `files`, except those in `target` and hidden directories.
fn read_tree(root: &Path, directory: &Path, files: &mut Files) -> io::Result<()> {
    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let name = entry.file_name();
        let path = directory.join(&name);
        if entry.file_type()?.is_file() {
            files.insert(path, fs::read(entry.path())?);
        } else if entry.file_type()?.is_dir() && name != "target" && !name.to_string_lossy().starts_with('.') {
            read_tree(root, &path, files)?;
        }
    }
    Ok(())
}

/// Applies the defects' edits, and adds the module `seeded` to each edited package.
fn add_defects(defects: &[Defect], files: &mut Files) -> Result<(), Box<dyn Error>> {
    let edited_files: BTreeSet<_> =
        defects.iter().flat_map(|defect| &defect.changes).map(|change| &change.file).collect();
    let mut sources = BTreeMap::new();
    for file in &edited_files {
        if let Some(content) = files.get(Path::new(file)) {
            sources.insert(file.to_string(), String::from_utf8(content.clone())?);
        }
    }
    apply_defects(defects, &mut sources).map_err(|errors| {
        let lines: Vec<_> = errors.iter().map(ToString::to_string).collect();
        lines.join("\n")
    })?;
    files.extend(sources.into_iter().map(|(file, text)| (file.into(), text.into_bytes())));
    // Add `seeded.rs` to each edited package, and declare the module in the crate's root file.
    let packages: BTreeSet<_> = edited_files.iter().filter_map(|file| Some(file.split_once("/src/")?.0)).collect();
    for src in packages.into_iter().map(|package| Path::new(package).join("src")) {
        let candidates = ["lib.rs", "main.rs"].map(|name| src.join(name));
        let crate_root = candidates.into_iter().find(|path| files.contains_key(path));
        if let Some(source) = crate_root.and_then(|path| files.get_mut(&path)) {
            source.extend_from_slice(b"\npub mod seeded;\n");
        }
        files.insert(src.join("seeded.rs"), SEEDED_MODULE.into());
    }
    Ok(())
}

/// Adds a named `[[test]]` target for each crate whose unit tests must catch a defect. See [`Test::target_in_copy`].
fn add_unit_test_targets(defects: &[Defect], files: &mut Files) {
    let tests = defects.iter().filter_map(|defect| defect.caught_by.as_ref());
    let targets: BTreeSet<_> =
        tests.filter_map(|test| Some((Test::target_in_copy(test), test.unit_test_crate()?))).collect();
    for (name, (package, file)) in targets {
        if let Some(manifest) = files.get_mut(&Path::new(package).join("Cargo.toml")) {
            let target = format!("\n[[test]]\nname = \"{name}\"\npath = \"{file}\"\n");
            manifest.extend_from_slice(target.as_bytes());
        }
    }
}

/// Writes `files` into `directory`, and removes all other files from it.
fn sync_directory(directory: &Path, files: &Files) -> io::Result<()> {
    let mut existing = Files::new();
    if directory.exists() {
        read_tree(directory, Path::new(""), &mut existing)?;
    }
    for path in existing.keys().filter(|path| !files.contains_key(*path)) {
        fs::remove_file(directory.join(path))?;
    }
    files.iter().try_for_each(|(path, content)| write_if_changed(&directory.join(path), content))
}

/// Skips an unchanged file, because a new modification time would make Cargo rebuild its package.
fn write_if_changed(path: &Path, content: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|existing| existing == content) {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::write(path, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::defects::source_edits::Change;

    const CORE: &str = "coordinator/core/src/lib.rs";
    const MANIFEST: &str = "[workspace]\nmembers = [\"coordinator/core\", \"tests/simulation\"]\nexclude = [\"fuzz\"]\n\
        \n[workspace.dependencies]\nratified-core = { path = \"coordinator/core\" }\nserde = \"1\"\n";

    /// Creates a small workspace. Its overlay replaces `which.rs`, and its `target` directory must not be copied.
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
            write_if_changed(&root.path().join(path), content.as_bytes()).unwrap();
        }
        root
    }

    /// Builds a defect that skips the statement `find` in `rules.rs`, and that a unit test of that crate must catch.
    fn defect(find: &str) -> Defect {
        let file = "coordinator/core/src/rules.rs".to_owned();
        // In the replacement, `FOUND` expands to the matched text, and `SEEDED` to `crate::seeded::is_on(index)`.
        let change = Change { file, find: find.to_owned(), put: "if !SEEDED { FOUND }".to_owned() };
        let caught_by = Some(Test { target: CORE.to_owned(), name: "rules::tests::a_rule".to_owned() });
        Defect {
            name: "A".to_owned(),
            breaks: String::new(),
            seed: None,
            model_checking: false,
            caught_by,
            changes: vec![change],
        }
    }

    /// Returns the path and content of every file in the copy, sorted by path.
    fn files(copy: &Path) -> Vec<(String, String)> {
        let mut files = Files::new();
        read_tree(copy, Path::new(""), &mut files).unwrap();
        files
            .into_iter()
            .map(|(path, content)| (path.display().to_string(), String::from_utf8(content).unwrap()))
            .collect()
    }

    #[test]
    fn copy_has_relocated_packages_with_the_defects_and_the_overlay() {
        let root = workspace();
        let copy = tempfile::tempdir().unwrap();
        update_copy(root.path(), copy.path(), &[defect("check();")]).unwrap();
        let mut files = files(copy.path());
        // The files are sorted by path, so the second one is the root `Cargo.toml`.
        let (_, manifest) = files.remove(1);
        // Its paths must point into `tree/`, and `exclude` must be gone.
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
        // The package gains a target for its unit tests, the guarded edit and the module `seeded`. `which.rs` has the
        // overlay's content, and neither `target` nor the overlay directory is copied.
        let expected = [
            ("Cargo.lock", "locked"),
            (
                "tree/coordinator/core/Cargo.toml",
                "[package]\n\n[[test]]\nname = \"coordinator_core_units\"\npath = \"src/lib.rs\"\n",
            ),
            ("tree/coordinator/core/src/lib.rs", "mod rules;\n\npub mod seeded;\n"),
            ("tree/coordinator/core/src/rules.rs", "fn rule() { if !crate::seeded::is_on(0) { check(); } }"),
            ("tree/coordinator/core/src/seeded.rs", SEEDED_MODULE),
            ("tree/tests/simulation/src/which.rs", "all"),
        ];
        assert_eq!(files, expected.map(|(path, content)| (path.to_owned(), content.to_owned())));
    }

    #[test]
    fn update_writes_only_changed_files_and_removes_deleted_ones() {
        let root = workspace();
        let copy = tempfile::tempdir().unwrap();
        update_copy(root.path(), copy.path(), &[defect("check();")]).unwrap();
        let lib = copy.path().join(TREE).join(CORE);
        let before = fs::metadata(&lib).unwrap().modified().unwrap();
        // Delete both versions of `which.rs`, change `rules.rs`, and leave `lib.rs` as it is. Then update the copy.
        fs::remove_file(root.path().join("tests/simulation/src/which.rs")).unwrap();
        fs::remove_dir_all(root.path().join("tests/simulation/overlay")).unwrap();
        write_if_changed(&root.path().join("coordinator/core/src/rules.rs"), b"fn rule() { check(); more(); }")
            .unwrap();
        update_copy(root.path(), copy.path(), &[defect("more();")]).unwrap();
        // `which.rs` must be gone from the copy, and `rules.rs` must have the new text with the new defect.
        let names: Vec<_> = files(copy.path()).into_iter().map(|(path, _)| path).collect();
        let rules = "tree/coordinator/core/src/rules.rs";
        let core_files = ["Cargo.toml", "src/lib.rs", "src/rules.rs", "src/seeded.rs"];
        let core_files = core_files.map(|name| format!("tree/coordinator/core/{name}"));
        assert_eq!(names, [&["Cargo.lock".to_owned(), "Cargo.toml".to_owned()], &core_files[..]].concat());
        assert_eq!(
            fs::read_to_string(copy.path().join(rules)).unwrap(),
            "fn rule() { check(); if !crate::seeded::is_on(0) { more(); } }"
        );
        assert_eq!(
            fs::metadata(&lib).unwrap().modified().unwrap(),
            before,
            "an unchanged file must not be written again"
        );
    }

    #[test]
    fn error_names_the_defect_whose_edit_does_not_match() {
        let root = workspace();
        let copy = tempfile::tempdir().unwrap();
        // `rules.rs` does not contain `gone();`, so the edit of defect `A` cannot be applied.
        let error = update_copy(root.path(), copy.path(), &[defect("gone();")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "A: coordinator/core/src/rules.rs does not have it: `gone();`; bring its entry in \
             tests/simulation/defects.toml up to date"
        );
    }
}
