//! Finds which files of a library import from which, from the text of formatted code. It follows re-exports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// A path below the crate's root, such as `["job", "run"]`.
pub(crate) type Module = Vec<String>;
/// For each file, the other files that define what it uses.
pub(crate) type Imports = BTreeMap<Module, BTreeSet<Module>>;

#[derive(Default)]
struct File {
    /// The path of each name that a `use` brings into scope.
    names: BTreeMap<String, String>,
    /// The paths that it depends on.
    used: Vec<String>,
}

pub(crate) fn of_crate(root: &Path) -> Imports {
    let read = |path: PathBuf| {
        (path.strip_prefix(root).unwrap().to_str().unwrap().to_owned(), fs::read_to_string(&path).unwrap())
    };
    of_sources(sources(root).into_iter().map(read))
}

/// The Rust files of a library, without its tests and the binary `ratifyd`.
fn sources(path: &Path) -> Vec<PathBuf> {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if name.ends_with("tests") || ["src/main.rs", "src/cli"].iter().any(|other| path.ends_with(other)) {
        Vec::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        vec![path.to_owned()]
    } else {
        Vec::new()
    }
}

/// Takes the path of each file below `src`, with its text.
pub(crate) fn of_sources<S: AsRef<str>>(sources: impl IntoIterator<Item = (S, S)>) -> Imports {
    let files: BTreeMap<_, _> =
        sources.into_iter().map(|(path, text)| (module_of(path.as_ref()), parse(text.as_ref()))).collect();
    let imports_of = |module: &Module| {
        let used = files[module].used.iter().filter_map(|path| defining_module(&files, module, path));
        used.filter(|other| other != module).collect()
    };
    files.keys().map(|module| (module.clone(), imports_of(module))).collect()
}

fn module_of(path: &str) -> Module {
    let segments = path.trim_end_matches(".rs").split('/');
    segments.filter(|segment| !["mod", "lib"].contains(segment)).map(str::to_owned).collect()
}

fn parse(text: &str) -> File {
    let without_tests = text.split("\nmod tests {").next().unwrap();
    let mut lines = without_tests.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    let mut imported = Vec::new();
    let mut body = String::new();
    while let Some(line) = lines.next() {
        match line.split_once("use ") {
            Some((visibility, tree)) if is_visibility(visibility) && is_path(tree) => {
                let mut tree = tree.to_owned();
                while !tree.ends_with(';') {
                    tree += lines.next().unwrap();
                }
                let is_export = !visibility.is_empty();
                imported.extend(expand(tree.trim_end_matches(';')).into_iter().map(|path| (path, is_export)));
            }
            _ if line.split_once("mod ").is_some_and(|(before, _)| is_visibility(before)) => {}
            // A visibility names a parent of the file, and a macro's path is for its callers.
            _ => body += &(line.replace("(in crate::", "(").replace("$crate::", "") + "\n"),
        }
    }

    let words: BTreeSet<_> = body.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).collect();
    let mut file = File::default();
    file.used.extend(words.iter().filter(|word| word.contains("::")).map(|path| (*path).to_owned()));
    for (path, is_export) in imported {
        let (path, name) = path.split_once(" as ").unwrap_or((&path, ""));
        let path = path.trim_end_matches("::self");
        let name = if name.is_empty() { path.rsplit("::").next().unwrap() } else { name };
        // Passing on an item of a child is no dependency, unless this file uses the item too.
        let is_of_child = path.starts_with("self::") || is_export && !path.starts_with("crate::");
        if !is_of_child || words.iter().any(|word| word.split(':').next() == Some(name)) {
            file.used.push(path.to_owned());
        }
        file.names.insert(name.to_owned(), path.to_owned());
    }
    file
}

fn is_visibility(text: &str) -> bool {
    text.is_empty() || text == "pub " || text.starts_with("pub(") && text.ends_with(") ")
}

/// A line of a long message can start with "use" too.
fn is_path(text: &str) -> bool {
    text.split(' ').next().is_some_and(|word| word.contains(['{', ':', ';']))
}

/// The paths of a `use` tree, such as `a::b` and `a::c::d` for `a::{b, c::{d}}`.
fn expand(tree: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut prefixes = vec![String::new()];
    for part in tree.split_inclusive(['{', ',', '}']) {
        let text = part.trim_end_matches(['{', ',', '}']).trim();
        let path = format!("{}{text}", prefixes.last().unwrap());
        if part.ends_with('{') {
            prefixes.push(path);
        } else if !text.is_empty() {
            paths.push(path);
        }
        if part.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// The file that defines what `path` names in the file `from`. `None` for a module, and for another crate's item.
fn defining_module(files: &BTreeMap<Module, File>, from: &Module, path: &str) -> Option<Module> {
    let mut module = from.clone();
    let mut rest = path;
    while !rest.is_empty() {
        let is_first = rest.len() == path.len();
        let (segment, after) = rest.split_once("::").unwrap_or((rest, ""));
        let child = [module.as_slice(), &[segment.to_owned()]].concat();
        let imported = files.get(&module).and_then(|file| file.names.get(segment));
        match (segment, imported) {
            ("crate", _) => module.clear(),
            ("self", _) => {}
            ("super", _) => drop(module.pop()),
            // A function may have the name of its module.
            _ if files.contains_key(&child) && !(after.is_empty() && imported.is_some()) => module = child,
            (_, Some(target)) if target.split("::").next() != Some(segment) || files.contains_key(&child) => {
                return defining_module(files, &module, format!("{target}::{after}").trim_end_matches(':'));
            }
            _ => return (!is_first && files.contains_key(&module)).then_some(module),
        }
        rest = after;
    }
    None
}
