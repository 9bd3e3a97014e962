//! Online backups, restores and integrity checks of the embedded store.
//!
//! A restore may have lost outcomes. The restored store therefore gets a new id, and each client is read-only until an
//! operator accepts the restore for it.

use std::{collections::BTreeMap, fs, path::Path};

use ratified_coordinator::{
    Config, Coordinator, Handle, backup,
    spi::{
        check_store,
        store::codec::{Entry, Meta, decode},
    },
};
use ratified_protocol::{BackupReader, BackupSummary};
use serde_json::{Value, json};

use crate::support::{Http, T1, T2, T3, T4};

const INCARNATION: &str = "6ba7b810-9dad-41d1-80b4-00c04fd430c8";
const OTHER_INCARNATION: &str = "6ba7b810-9dad-41d1-80b4-00c04fd430c9";

/// Starts a coordinator with client `c` at epoch 1, where T1 is committed, T2 prepared and T3 open.
async fn start_with_transactions(data_dir: &Path) -> (Handle, Http) {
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

/// Returns the path of a transaction of client `c`, followed by `suffix`.
pub(crate) fn txn(id: &str, suffix: &str) -> String {
    format!("/v1/clients/c/txns/{id}{suffix}")
}

/// Sends a request, checks its status, and returns the response's body.
pub(crate) async fn call(http: &Http, method: &str, path: &str, body: Value, status: u16) -> Value {
    let response = http.request(method, path).json(&body).send().await.unwrap();
    let actual = response.status().as_u16();
    let text = response.text().await.unwrap();
    assert_eq!(actual, status, "{method} {path}: {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

/// Downloads and validates a backup. Returns its bytes, its summary and its records.
pub(crate) async fn take_backup(http: &Http) -> (Vec<u8>, BackupSummary, BTreeMap<Vec<u8>, Vec<u8>>) {
    let response = http.request("POST", "/v1/backup").json(&json!({})).send().await.unwrap();
    assert_eq!((response.status().as_u16(), response.headers()["content-type"].to_str().unwrap()), (200, MEDIA_TYPE));
    let bytes = response.bytes().await.unwrap().to_vec();
    let mut reader = BackupReader::new();
    let mut records = BTreeMap::new();
    let mut add = |key: &[u8], value: &[u8]| drop(records.insert(key.to_vec(), value.to_vec()));
    reader.feed(&bytes, &mut add).unwrap();
    (bytes, reader.finish().unwrap(), records)
}

const MEDIA_TYPE: &str = "application/vnd.ratified.backup";

#[tokio::test]
async fn backup_contains_the_batches_synced_before_it_began() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, http) = start_with_transactions(&dir.path().join("data")).await;
    let (_, summary, records) = take_backup(&http).await;
    assert_eq!(Some(summary.header.store), handle.store_id());
    assert_eq!(summary.records, records.len() as u64);
    let batch = records.iter().find_map(|(key, value)| match decode(key, value).unwrap() {
        Entry::Meta(Meta::Batch(batch)) => Some(batch),
        _ => None,
    });
    assert_eq!(batch, Some(summary.header.batch));
    // The connection stays usable, and the next backup includes later changes.
    call(&http, "POST", &txn(T3, "/abort"), json!({"epoch": 1}), 200).await;
    let (_, next, _) = take_backup(&http).await;
    assert!(next.header.batch > batch.unwrap());
    handle.shutdown().await.unwrap();
}

#[tokio::test]
async fn running_backup_rejects_a_second_one_but_not_commits() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::local(dir.path().join("data"));
    // The rate limit keeps the backup running for the whole test.
    config.backup_bytes_per_second = 65_536;
    config.log_segment_bytes = 65_536;
    let handle = Coordinator::start(config).await.unwrap();
    let http = Http::to(&handle);
    call(&http, "POST", "/v1/clients/c/open", json!({"incarnation": INCARNATION, "create": true}), 200).await;
    let payload = "A".repeat(40_000);
    for id in [T1, T2, T3, T4] {
        let begin = json!({"epoch": 1, "participants": ["p"]});
        call(&http, "PUT", &txn(id, ""), begin, 201).await;
        call(&http, "POST", &txn(id, "/prepare"), json!({"epoch": 1, "payload": payload}), 200).await;
    }
    let download = http.request("POST", "/v1/backup").json(&json!({})).send().await.unwrap();
    assert_eq!(download.status().as_u16(), 200);
    let rejected = call(&http, "POST", "/v1/backup", json!({}), 429).await;
    assert_eq!(rejected["detail"], "another backup is in progress; retry when it has finished");
    call(&http, "POST", &txn(T4, "/commit"), json!({"epoch": 1}), 202).await;
    // The backup does not delay the shutdown, and the truncated download is not a valid backup.
    handle.shutdown().await.unwrap();
    let truncated = download.bytes().await;
    let mut reader = BackupReader::new();
    let is_complete =
        truncated.is_ok_and(|bytes| reader.feed(&bytes, &mut |_, _| {}).is_ok() && reader.finish().is_ok());
    assert!(!is_complete);
}

async fn serve(data_dir: &Path) -> (Handle, Http) {
    let handle = Coordinator::start(Config::local(data_dir)).await.unwrap();
    let http = Http::to(&handle);
    (handle, http)
}

#[tokio::test]
async fn restored_store_has_a_new_id_and_blocks_clients_until_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let backup_file = dir.path().join("copy.rbk");
    let (handle, http) = start_with_transactions(&data).await;
    let old = handle.store_id().unwrap();
    fs::write(&backup_file, take_backup(&http).await.0).unwrap();
    let backup_audit = call(&http, "GET", "/v1/audit", json!({}), 200).await["items"][0].clone();
    let audited = (&backup_audit["act"], &backup_audit["subject"]["store"], &backup_audit["by"]["address"]);
    assert_eq!(audited, (&json!("BACKUP"), &json!(old.to_string()), &json!("127.0.0.1")));
    call(&http, "POST", &txn(T3, "/commit"), json!({"epoch": 1}), 200).await;
    handle.shutdown().await.unwrap();

    // A backup file and a data directory are restored in the same way.
    for (from, name) in [(&backup_file, "one"), (&data, "two")] {
        let target = dir.path().join(name);
        let restored = backup::restore(from, &target).unwrap();
        assert_eq!((restored.from.clone(), restored.clients), (old.clone(), 1));
        assert_eq!(restored.dropped, u64::from(from == &backup_file), "T3 is OPEN only in the backup");
        assert_eq!(fs::read_dir(&target).unwrap().count(), 3, "the restore must leave no extra files");
        let (handle, http) = serve(&target).await;
        let store = handle.store_id().unwrap();
        assert_eq!(store.cluster_id(), restored.store);
        assert_ne!(store.cluster_id(), old.cluster_id());
        assert!(store.max_load_count() > 1 << 32);
        let audit = call(&http, "GET", "/v1/audit?newest=true&pageSize=1", json!({}), 200).await["items"][0].clone();
        let audited = (&audit["act"], &audit["subject"]["store"], &audit["after"], &audit["affected"]);
        assert_eq!(audited, (&json!("RESTORE"), &json!(old.to_string()), &json!("RESTORED"), &json!(1)));

        let stuck = call(&http, "GET", "/v1/stuck", json!({}), 200).await["items"][0].clone();
        assert_eq!((&stuck["txn"]["txnId"], &stuck["waitsFor"]["kind"]), (&json!(T2), &json!("ACCEPT")));

        let open = json!({"incarnation": OTHER_INCARNATION});
        let rejected = call(&http, "POST", "/v1/clients/c/open", open.clone(), 409).await;
        assert_eq!(rejected["code"], "STORE_RESTORED");
        assert_eq!(call(&http, "POST", &txn(T1, "/commit"), json!({}), 200).await["state"], "COMMITTED");
        assert_eq!(call(&http, "POST", &txn(T2, "/commit"), json!({}), 409).await["code"], "STORE_RESTORED");
        let accepted = call(&http, "POST", "/v1/clients/c/accept", json!({"reason": "compared"}), 200).await;
        assert_eq!(accepted["unaccepted"], Value::Null);
        let opened = call(&http, "POST", "/v1/clients/c/open", open, 200).await;
        assert_eq!(opened["epoch"], (1_u64 << 32) + 2);
        assert_eq!(opened["acceptedFrom"], json!([old.to_string()]));
        assert_eq!(opened["lastCommitted"]["payload"], if from == &backup_file { json!("b25l") } else { Value::Null });
        assert_eq!(opened["unfinished"][0]["state"], "PREPARED");
        assert_eq!(opened["unfinished"][0]["deadlineInMs"], Value::Null);
        handle.shutdown().await.unwrap();
        let checked = check_store(&target).unwrap();
        assert_eq!((checked.store, checked.findings), (Some(store), vec![]));
    }
}

#[tokio::test]
async fn restore_rejects_a_used_directory_or_a_damaged_backup_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let backup_file = dir.path().join("copy.rbk");
    let target = dir.path().join("new");
    let (handle, http) = start_with_transactions(&data).await;
    let (bytes, ..) = take_backup(&http).await;
    fs::write(&backup_file, &bytes).unwrap();
    handle.shutdown().await.unwrap();
    let error = backup::restore(&backup_file, &data).unwrap_err().to_string();
    assert!(error.starts_with(&format!("{} is not empty: it contains ", data.display())), "{error}");
    assert!(check_store(&data).unwrap().findings.is_empty());

    // Flip a bit in the middle or in the last byte, or cut off the last byte or the whole trailer. Offset 0 means that
    // no bit is flipped.
    let last = bytes.len() - 1;
    for (flipped_at, length) in [(100, bytes.len()), (last, bytes.len()), (0, last), (0, bytes.len() - 44)] {
        let mut damaged = bytes[..length].to_vec();
        if flipped_at > 0 {
            damaged[flipped_at] ^= 1;
        }
        fs::write(&backup_file, damaged).unwrap();
        let error = backup::restore(&backup_file, &target).unwrap_err().to_string();
        assert!(error.starts_with("damaged or unknown data at "), "{error}");
        assert!(!target.exists());
        let checked = check_store(&backup_file).unwrap();
        assert_eq!((checked.findings.len(), checked.findings[0].remedy), (1, "restore a backup"));
    }
    assert!(check_store(&dir.path().join("nothing")).unwrap_err().is_io_error());
}

#[tokio::test]
async fn coordinator_does_not_start_on_an_interrupted_restore() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("new");
    fs::create_dir_all(target.join("unfinished-restore")).unwrap();
    let error = Coordinator::start(Config::local(&target)).await.unwrap_err().to_string();
    assert!(error.contains("it contains unfinished-restore"), "{error}");
}

#[tokio::test]
async fn check_reports_each_undecodable_or_orphaned_record() {
    let dir = tempfile::tempdir().unwrap();
    let backup_file = dir.path().join("copy.rbk");
    let (handle, http) = start_with_transactions(&dir.path().join("data")).await;
    let (_, summary, records) = take_backup(&http).await;
    handle.shutdown().await.unwrap();
    let find_problems = |records: &BTreeMap<Vec<u8>, Vec<u8>>| {
        let mut writer = ratified_protocol::BackupWriter::new(&summary.header);
        for (key, value) in records {
            writer.record(key, value);
        }
        fs::write(&backup_file, writer.finish()).unwrap();
        check_store(&backup_file).unwrap().findings.into_iter().map(|finding| finding.problem).collect::<Vec<_>>()
    };
    assert_eq!(find_problems(&records), Vec::<String>::new());
    // A key with tag 2 is a client's record, and 9 is an unknown version.
    let mut undecodable = records.clone();
    undecodable.insert(b"\x02d".to_vec(), vec![9]);
    undecodable.insert(b"\x02e".to_vec(), vec![9]);
    assert_eq!(find_problems(&undecodable).len(), 2);
    // Without its record, client `c`'s transactions are orphans.
    let mut orphaned = records.clone();
    orphaned.remove(b"\x02c".as_slice());
    let problems = find_problems(&orphaned);
    assert!(problems.len() == 1 && problems[0].contains('c'), "{problems:?}");
}
