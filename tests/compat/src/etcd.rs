//! Cluster settings, and the formats that only a cluster or a move writes.

use std::{fs, path::Path, process::Command};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ratified_cluster::schema::{Member, Record as _};
use ratified_servers::Etcd;
use serde_json::Value;

use crate::process::{Process, ratifyd, run};

pub(crate) fn settings(etcd: &Etcd) -> Vec<String> {
    let fixed =
        ["store=etcd", "partitions=3", "lease_ttl_seconds=30", "rebalance_delay_seconds=0", "fold_log_bytes=65536"];
    fixed.map(str::to_owned).into_iter().chain([format!("etcd_endpoints={}", etcd.endpoints())]).collect()
}

/// Checks that etcd holds every kind of key, then ends the killed coordinator's membership without waiting for its
/// lease.
pub(crate) fn expire_member(etcd: &Etcd) {
    let listing: Value = serde_json::from_str(&etcd.ctl(&["get", "", "--prefix", "-w", "json"])).unwrap();
    let bytes = |field: &Value| STANDARD.decode(field.as_str().unwrap()).unwrap();
    let [member, ..] = ["/members/", "/meta", "/claims/", "/log/", "/map/", "/fold/"].map(|kind| {
        let mut entries = listing["kvs"].as_array().unwrap().iter();
        entries.find(|entry| String::from_utf8_lossy(&bytes(&entry["key"])).contains(kind)).expect(kind)
    });
    Member::decode(&bytes(&member["key"]), &bytes(&member["value"])).unwrap();
    etcd.ctl(&["lease", "revoke", &format!("{:x}", member["lease"].as_u64().unwrap())]);
}

/// Leaves an `IMPORTING` notice: a file size limit kills the move when it allocates its first segment.
pub(crate) fn interrupt_move(etcd: &Etcd, program: &Path, dir: &Path) {
    expire_member(etcd);
    let moving = ratifyd(program, "move", Path::new("importing"), &settings(etcd));
    let mut limited = Command::new("prlimit");
    limited.args(["--core=0", "--fsize=4096"]).arg(program).args(moving.get_args()).arg("--to-dir").current_dir(dir);
    let output = limited.output().unwrap();
    assert!(dir.join("importing/IMPORTING").exists(), "{output:?}");
}

/// Checks that both notices keep a coordinator out, then completes the interrupted move.
pub(crate) async fn finish_move(etcd: &Etcd, program: &Path, dir: &Path) {
    for (name, remedy) in [("data", "store = \"etcd\""), ("importing", "ratifyd move --to-dir")] {
        let mut process = Process::start(&mut ratifyd(program, "serve", &dir.join(name), &[]));
        assert_eq!(process.wait().await.code(), Some(1));
        assert!(process.log().contains(remedy));
    }
    fs::create_dir(dir.join("importing/lost+found")).unwrap();
    run(ratifyd(program, "move", &dir.join("importing"), &settings(etcd)).arg("--to-dir"));
}
