//! Fuzzes the reader of a client's pending file. The SDK appends each transaction's id to this local file before it
//! begins the transaction. A crash can tear the last append, so the reader ignores an invalid tail.

use ratified_runtime::{
    ClientName, TxnId,
    spi::{PendingContents, inspect},
};

fn client() -> ClientName {
    "job.0".parse().expect("a name")
}

/// Reads the input as a whole file.
pub fn pending_file(data: &[u8]) {
    let Ok(parsed) = inspect::read(data, &client()) else { return };
    let versions = [Some(&b"RATIFPND\x01"[..]), Some(&b"RATIFPND\x02"[..])];
    assert!(versions.contains(&data.get(..9)), "a file of an unknown version was accepted");
    assert!(parsed.end <= data.len(), "the valid prefix is longer than the file");
    // Truncating the invalid tail must not change what the file contains.
    assert_eq!(inspect::read(&data[..parsed.end], &client()).expect("the valid prefix is readable"), parsed);
    let reread = inspect::read(&parsed.rewritten, &client()).expect("a rewritten file is readable");
    assert_eq!((reread.end, &reread.rewritten), (parsed.rewritten.len(), &parsed.rewritten));
    assert_eq!(reread.contents, parsed.contents);
}

/// Returns an empty file, a file with each kind of entry, and one with a torn tail.
pub fn pending_seeds() -> Vec<Vec<u8>> {
    let id =
        |last| TxnId::from_bytes([1, 2, 3, 4, 5, 6, 0x70, 8, 0x90, 10, 11, 12, 13, 14, 15, last]).expect("a UUIDv7");
    let mut contents = PendingContents::default();
    let empty = inspect::write(&client(), &contents);
    contents.store =
        Some("09090909-0909-0909-0909-090909090909.3.6ba7b8109dad41d180b400c04fd430c8".parse().expect("a store"));
    contents.entries.insert(id(1), None);
    contents.entries.insert(id(2), Some(b"handle".to_vec()));
    contents.at_least_once.insert(id(3));
    let full = inspect::write(&client(), &contents);
    let torn = [full.clone(), full[full.len() - 40..].to_vec()].concat();
    vec![empty, full, torn]
}
