//! Backups of a coordinator that goes on, and the stores that are made of them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use crate::support;

use std::{collections::BTreeMap, fs, path::Path};

use ratified_coordinator::{
    Config, Coordinator, Handle, backup,
    store::codec::{Entry, Meta, decode},
};
use ratified_protocol::{BackupReader, BackupSummary};
use serde_json::{Value, json};
use support::{Http, T1, T2, T3, T4};

const INCARNATION: &str = "6ba7b810-9dad-41d1-80b4-00c04fd430c8";
const OTHER: &str = "6ba7b810-9dad-41d1-80b4-00c04fd430c9";

/// Client `c` at epoch 1 with a transaction committed, one prepared and one open.
async fn filled(data_dir: &Path) -> (Handle, Http) {
    let handle = Coordinator::start(Config::local(data_dir)).await.unwrap();
    let http = Http::to(&handle);
    call(&http, "POST", "/v1/clients/c/open", json!({"incarnation": INCARNATION, "create": true}), 200).await;
    for id in [T1, T2, T3] {
        call(&http, "PUT", &txn(id, ""), json!({"epoch": 1}), 201).await;
    }
    call(&http, "POST", &txn(T1, "/commit"), json!({"epoch": 1, "payload": "b25l"}), 200).await;
    call(&http, "POST", &txn(T2, "/prepare"), json!({"epoch": 1, "preparedTimeoutMs": 60_000}), 200).await;
    (handle, http)
}

pub(crate) fn txn(id: &str, call: &str) -> String {
    format!("/v1/clients/c/txns/{id}{call}")
}

pub(crate) async fn call(http: &Http, method: &str, path: &str, body: Value, status: u16) -> Value {
    let response = http.request(method, path).json(&body).send().await.unwrap();
    let (got, text) = (response.status().as_u16(), response.text().await.unwrap());
    assert_eq!(got, status, "{method} {path}: {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

/// The bytes of a backup, found whole, and what is in it.
pub(crate) async fn take(http: &Http) -> (Vec<u8>, BackupSummary, BTreeMap<Vec<u8>, Vec<u8>>) {
    let response = http.request("POST", "/v1/backup").json(&json!({})).send().await.unwrap();
    assert_eq!((response.status().as_u16(), response.headers()["content-type"].to_str().unwrap()), (200, MEDIA_TYPE));
    let bytes = response.bytes().await.unwrap().to_vec();
    let (mut reader, mut records) = (BackupReader::new(), BTreeMap::new());
    let mut add = |key: &[u8], value: &[u8]| drop(records.insert(key.to_vec(), value.to_vec()));
    reader.feed(&bytes, &mut add).unwrap();
    (bytes, reader.finish().unwrap(), records)
}

const MEDIA_TYPE: &str = "application/vnd.ratified.backup";

#[tokio::test]
async fn a_backup_is_what_was_synced_when_it_began() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, http) = filled(&dir.path().join("data")).await;
    let (_, summary, records) = take(&http).await;
    assert_eq!(Some(summary.header.store), handle.store_id());
    assert_eq!(summary.records, records.len() as u64);
    let batch = records.iter().find_map(|(key, value)| match decode(key, value).unwrap() {
        Entry::Meta(Meta::Batch(batch)) => Some(batch),
        _ => None,
    });
    assert_eq!(batch, Some(summary.header.batch));
    // The connection is good for more, and the next one has what came since.
    call(&http, "POST", &txn(T3, "/abort"), json!({"epoch": 1}), 200).await;
    let (_, next, _) = take(&http).await;
    assert!(next.header.batch > batch.unwrap());
    handle.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_second_backup_is_refused_while_one_is_sent_and_decisions_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::local(dir.path().join("data"));
    // So slow that it does not end while this test looks.
    config.backup_bytes_per_second = 65_536;
    config.log_segment_bytes = 65_536;
    let handle = Coordinator::start(config).await.unwrap();
    let http = Http::to(&handle);
    call(&http, "POST", "/v1/clients/c/open", json!({"incarnation": INCARNATION, "create": true}), 200).await;
    let payload = "A".repeat(40_000);
    for id in [T1, T2, T3, T4] {
        let begun = json!({"epoch": 1, "participants": ["p"]});
        call(&http, "PUT", &txn(id, ""), begun, 201).await;
        call(&http, "POST", &txn(id, "/prepare"), json!({"epoch": 1, "payload": payload}), 200).await;
    }
    let sent = http.request("POST", "/v1/backup").json(&json!({})).send().await.unwrap();
    assert_eq!(sent.status().as_u16(), 200);
    let refused = call(&http, "POST", "/v1/backup", json!({}), 429).await;
    assert_eq!(refused["detail"], "another backup is in progress; retry when it has finished");
    call(&http, "POST", &txn(T4, "/commit"), json!({"epoch": 1}), 202).await;
    // It does not hold up the end, and what was sent of it is none.
    handle.shutdown().await.unwrap();
    let cut = sent.bytes().await;
    let mut reader = BackupReader::new();
    let is_whole = cut.is_ok_and(|bytes| reader.feed(&bytes, &mut |_, _| {}).is_ok() && reader.finish().is_ok());
    assert!(!is_whole);
}

async fn served(data_dir: &Path) -> (Handle, Http) {
    let handle = Coordinator::start(Config::local(data_dir)).await.unwrap();
    let http = Http::to(&handle);
    (handle, http)
}

#[tokio::test]
async fn a_restored_store_is_another_one_in_which_each_client_waits_to_be_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let (data, copy) = (dir.path().join("data"), dir.path().join("copy.rbk"));
    let (handle, http) = filled(&data).await;
    let old = handle.store_id().unwrap();
    fs::write(&copy, take(&http).await.0).unwrap();
    let taken = call(&http, "GET", "/v1/audit", json!({}), 200).await["items"][0].clone();
    let who = (&taken["act"], &taken["subject"]["store"], &taken["by"]["address"]);
    assert_eq!(who, (&json!("BACKUP"), &json!(old.to_string()), &json!("127.0.0.1")));
    call(&http, "POST", &txn(T3, "/commit"), json!({"epoch": 1}), 200).await;
    handle.shutdown().await.unwrap();

    // A backup and a copy of the directory are put back alike.
    for (from, name) in [(&copy, "one"), (&data, "two")] {
        let new = dir.path().join(name);
        let restored = backup::restore(from, &new).unwrap();
        assert_eq!((restored.from.clone(), restored.clients), (old.clone(), 1));
        assert_eq!(restored.dropped, u64::from(from == &copy), "OPEN in the backup, committed later");
        assert_eq!(fs::read_dir(&new).unwrap().count(), 3, "nothing but the store");
        let (handle, http) = served(&new).await;
        let store = handle.store_id().unwrap();
        assert_eq!(store.cluster_id(), restored.store);
        assert_ne!(store.cluster_id(), old.cluster_id());
        assert!(store.max_load_count() > 1 << 32);
        let audit = call(&http, "GET", "/v1/audit?newest=true&pageSize=1", json!({}), 200).await["items"][0].clone();
        let restored = (&audit["act"], &audit["subject"]["store"], &audit["after"], &audit["affected"]);
        assert_eq!(restored, (&json!("RESTORE"), &json!(old.to_string()), &json!("RESTORED"), &json!(1)));

        let stuck = call(&http, "GET", "/v1/stuck", json!({}), 200).await["items"][0].clone();
        assert_eq!((&stuck["txn"]["txnId"], &stuck["waitsFor"]["kind"]), (&json!(T2), &json!("ACCEPT")));

        let open = json!({"incarnation": OTHER});
        let refused = call(&http, "POST", "/v1/clients/c/open", open.clone(), 409).await;
        assert_eq!(refused["code"], "STORE_RESTORED");
        assert_eq!(call(&http, "POST", &txn(T1, "/commit"), json!({}), 200).await["state"], "COMMITTED");
        assert_eq!(call(&http, "POST", &txn(T2, "/commit"), json!({}), 409).await["code"], "STORE_RESTORED");
        let accepted = call(&http, "POST", "/v1/clients/c/accept", json!({"reason": "compared"}), 200).await;
        assert_eq!(accepted["unaccepted"], Value::Null);
        let opened = call(&http, "POST", "/v1/clients/c/open", open, 200).await;
        assert_eq!(opened["epoch"], (1_u64 << 32) + 2);
        assert_eq!(opened["acceptedFrom"], json!([old.to_string()]));
        assert_eq!(opened["lastCommitted"]["payload"], if from == &copy { json!("b25l") } else { Value::Null });
        assert_eq!(opened["unfinished"][0]["state"], "PREPARED");
        assert_eq!(opened["unfinished"][0]["deadlineInMs"], Value::Null);
        handle.shutdown().await.unwrap();
        let checked = backup::check(&new).unwrap();
        assert_eq!((checked.store, checked.findings), (Some(store), vec![]));
    }
}

#[tokio::test]
async fn a_restore_touches_no_directory_that_is_used_and_leaves_nothing_of_a_backup_that_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (data, copy, new) = (dir.path().join("data"), dir.path().join("copy.rbk"), dir.path().join("new"));
    let (handle, http) = filled(&data).await;
    let (bytes, ..) = take(&http).await;
    fs::write(&copy, &bytes).unwrap();
    handle.shutdown().await.unwrap();
    let refused = backup::restore(&copy, &data).unwrap_err().to_string();
    assert!(refused.starts_with(&format!("{} is not empty: it contains ", data.display())), "{refused}");
    assert!(backup::check(&data).unwrap().findings.is_empty());

    // A byte anywhere, the end that is missing, the checks of the end alone.
    let last = bytes.len() - 1;
    for (at, length) in [(100, bytes.len()), (last, bytes.len()), (0, last), (0, bytes.len() - 44)] {
        let mut wrong = bytes[..length].to_vec();
        if at > 0 {
            wrong[at] ^= 1;
        }
        fs::write(&copy, wrong).unwrap();
        let refused = backup::restore(&copy, &new).unwrap_err().to_string();
        assert!(refused.starts_with("damaged or unknown data at "), "{refused}");
        assert!(!new.exists());
        let checked = backup::check(&copy).unwrap();
        assert_eq!((checked.findings.len(), checked.findings[0].remedy), (1, "restore a backup"));
    }
    assert!(backup::check(&dir.path().join("nothing")).unwrap_err().is_io_error());
}

#[tokio::test]
async fn an_interrupted_restore_is_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let new = dir.path().join("new");
    fs::create_dir_all(new.join("unfinished-restore")).unwrap();
    let refused = Coordinator::start(Config::local(&new)).await.unwrap_err().to_string();
    assert!(refused.contains("it contains unfinished-restore"), "{refused}");
}

#[tokio::test]
async fn a_check_names_each_record_that_cannot_be_read_and_what_does_not_agree() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("copy.rbk");
    let (handle, http) = filled(&dir.path().join("data")).await;
    let (_, summary, records) = take(&http).await;
    handle.shutdown().await.unwrap();
    let write = |records: &BTreeMap<Vec<u8>, Vec<u8>>| {
        let mut writer = ratified_protocol::BackupWriter::new(&summary.header);
        records.iter().for_each(|(key, value)| writer.record(key, value));
        fs::write(&copy, writer.finish()).unwrap();
        backup::check(&copy).unwrap().findings.into_iter().map(|finding| finding.problem).collect::<Vec<_>>()
    };
    assert_eq!(write(&records), Vec::<String>::new());
    let mut wrong = records.clone();
    wrong.insert(b"\x02d".to_vec(), vec![9]);
    wrong.insert(b"\x02e".to_vec(), vec![9]);
    assert_eq!(write(&wrong).len(), 2);
    let mut orphaned = records.clone();
    orphaned.remove(b"\x02c".as_slice());
    let problems = write(&orphaned);
    assert!(problems.len() == 1 && problems[0].contains('c'), "{problems:?}");
}
