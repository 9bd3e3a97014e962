//! Local links and anchors resolve. External URLs are not fetched.

use std::{fs, path::Path};

use ratified_docs::pages::{files, markdown, root};

use crate::page::Page;

fn resolves(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.parent().unwrap().join(file) };
    root().join(&target).exists() && (anchor.is_empty() || Page::read(target).anchors.iter().any(|a| a == anchor))
}

/// The pages of the manual that a text names by their path from the root.
fn mentions(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c))
        .map(|word| word.trim_start_matches("../").trim_end_matches('.'))
        .filter(|word| word.starts_with("docs/") && word.contains(".md"))
}

#[test]
fn every_link_in_markdown_resolves() {
    let mut broken = Vec::new();
    for page in markdown().unwrap() {
        let local = Page::read(&page).links.into_iter().filter(|link| !link.contains(':'));
        broken.extend(local.filter(|link| !resolves(&page, link)).map(|link| format!("{}: {link}", page.display())));
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_page_named_in_alerts_and_source_exists() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for file in files().unwrap() {
        // Binary files name no pages.
        let Ok(text) = fs::read_to_string(root().join(&file)) else { continue };
        for mention in mentions(&text) {
            checked += 1;
            if !resolves(Path::new("README.md"), mention) {
                broken.push(format!("{}: {mention}", file.display()));
            }
        }
    }
    assert!(checked > 0 && broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_readme_lists_every_page() {
    let links = Page::read("README.md").links;
    let mut pages = markdown().unwrap();
    pages.retain(|page| page.starts_with("docs") && !links.iter().any(|link| page == Path::new(link)));
    assert!(pages.is_empty(), "{pages:#?}");
}

#[test]
fn a_missing_file_or_anchor_does_not_resolve() {
    let from = Path::new("docs/concepts.md");
    assert!(resolves(from, "#terms") && resolves(from, "../README.md#limits"));
    assert!(!resolves(from, "#absent") && !resolves(from, "../README.md#absent") && !resolves(from, "absent.md"));
}
