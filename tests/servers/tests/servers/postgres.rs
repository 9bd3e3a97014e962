//! Checks that a killed test PostgreSQL server recovers its transactions, and leaks no shared memory.

use std::{fs, path::Path};

use ratified_servers::Postgres;

#[test]
fn a_killed_cluster_keeps_only_committed_and_prepared_transactions() {
    let mut postgres = Postgres::start();
    println!("{}", postgres.version());
    postgres.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)");
    postgres.sql("BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'two'");
    postgres.sql("BEGIN; INSERT INTO t VALUES (3);");
    let address = postgres.address();
    postgres.crash();
    assert_eq!(postgres.address(), address);
    assert_eq!(postgres.sql("SELECT n FROM t; SELECT gid FROM pg_prepared_xacts"), "1\ntwo");
    postgres.sql("COMMIT PREPARED 'two'");
    assert_eq!(postgres.sql("SELECT n FROM t ORDER BY n"), "1\n2");
    assert!(postgres.try_sql("SELECT nonsense").unwrap_err().contains("column \"nonsense\" does not exist"));
}

#[test]
fn a_dropped_cluster_leaves_no_shared_memory() {
    let postgres = Postgres::start();
    let lock = fs::read_to_string(postgres.dir().join("data/postmaster.pid")).unwrap();
    let lines: Vec<_> = lock.lines().collect();
    let key_and_id: Vec<_> = lines[6].split_whitespace().collect();
    let has_segment = || {
        let segments = fs::read_to_string("/proc/sysvipc/shm").unwrap();
        segments.lines().any(|line| line.split_whitespace().take(2).eq(key_and_id.iter().copied()))
    };
    let maps = fs::read_to_string(format!("/proc/{}/maps", lines[0])).unwrap();
    let files: Vec<_> = maps.split_whitespace().filter(|word| word.starts_with("/dev/shm/")).map(Path::new).collect();
    assert!(has_segment() && !files.is_empty());
    drop(postgres);
    assert!(!has_segment() && !files.iter().any(|file| file.exists()));
}
