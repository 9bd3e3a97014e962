//! The runbook's table quotes messages that the SDK has.

use std::fs;

use ratified_docs::pages::{files, root};

/// The SDK's code without comment lines, with continued string literals joined.
fn sdk_code() -> String {
    let mut code = String::new();
    for file in files().unwrap() {
        let path = file.to_string_lossy();
        if !path.starts_with("sdk/") || !path.ends_with(".rs") || path.contains("test") {
            continue;
        }
        let text = fs::read_to_string(root().join(&file)).unwrap();
        code.extend(text.lines().map(str::trim_start).filter(|line| !line.starts_with("//")).map(without_continuation));
    }
    code
}

fn without_continuation(line: &str) -> &str {
    line.strip_suffix('\\').unwrap_or(line)
}

#[test]
fn every_message_in_the_table_of_stops_is_in_the_code() {
    let page = fs::read_to_string(root().join("docs/operations/runbook.md")).unwrap();
    let code = sdk_code();
    let first_cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let messages: Vec<_> = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    let missing: Vec<_> = messages.iter().filter(|message| !code.contains(**message)).collect();
    assert!(!messages.is_empty() && missing.is_empty(), "{missing:#?}");
}
