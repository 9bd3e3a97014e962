//! Operator actions on a test etcd cluster: replacing a member, restoring a snapshot, and managing its quota.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use super::{Etcd, output_of, retry_later};
use crate::process::wait_for;

/// The prefix of the keys that [`Etcd::fill`] writes.
const FILLER_PREFIX: &str = "filler/";
/// The size of each value, just below etcd's default request limit of 1.5 MiB.
const FILLER_BYTES: usize = 1_400_000;

impl Etcd {
    /// Replaces a stopped member, as after the loss of its disk: removes it from the cluster, and adds it again with an
    /// empty data directory. The other members must form a majority.
    ///
    /// # Panics
    /// When the member is running, or cannot join.
    pub fn replace_disk(&mut self, member: usize) {
        assert!(self.members[member].child.is_none(), "the member is still running");
        let others: Vec<_> = (0..self.members.len()).filter(|&other| other != member).collect();
        let name = self.members[member].name.clone();
        let url = self.members[member].peer_url();
        let list = self.ctl_until_ok(&others, &["member", "list"]);
        // The columns are: id, status, name, peer URL, ...
        let line = list.lines().find(|line| line.split(", ").nth(3) == Some(url.as_str()));
        let id = line.and_then(|line| line.split(", ").next()).expect("the member is known").to_owned();
        let list_contains = |text: &str| Some(self.try_ctl_at(&others, &["member", "list"]).ok()?.contains(text));
        // etcd rejects a membership change until it is sure to keep its quorum. A command that times out may still have
        // taken effect. So each loop ignores the command's result, and checks the member list instead.
        wait_for("the member to be removed", || {
            let _ = self.try_ctl_at(&others, &["member", "remove", &id]);
            if list_contains(&id) == Some(false) { Some(()) } else { retry_later() }
        });
        wait_for("the member to be added", || {
            let _ = self.try_ctl_at(&others, &["member", "add", &name, &format!("--peer-urls={url}")]);
            if list_contains(&url) == Some(true) { Some(()) } else { retry_later() }
        });
        fs::remove_dir_all(self.members[member].data(self.dir.path())).unwrap();
        self.members[member].disk_number += 1;
        self.members[member].joins_existing_cluster = true;
        self.launch(member);
        self.wait_for_catch_up(member);
    }

    /// Waits until a new member is healthy.
    ///
    /// The member replays the Raft log, which does not include the others' defragmentation. If the cluster was once
    /// full, the new member therefore exceeds its quota and raises the alarm for the whole cluster. It then needs its
    /// own defragmentation.
    fn wait_for_catch_up(&mut self, member: usize) {
        wait_for("the new member to catch up", || {
            assert!(self.is_running(member), "the member exited\n{}", self.log());
            if self.is_healthy(member) {
                return Some(());
            }
            self.defragment(member);
            retry_later()
        });
        // The last replayed entries may have exceeded the quota again.
        self.shrink(member);
        self.disarm();
        self.wait_until_healthy(member);
    }

    /// Tries to defragment a member and to clear the cluster's alarms.
    fn defragment(&self, member: usize) {
        let _ = self.try_ctl_at(&[member], &["defrag", "--command-timeout=30s"]);
        let _ = self.try_ctl(&["alarm", "disarm"]);
    }

    /// Compacts and defragments one member.
    ///
    /// Members compact in the background, and `--physical` waits only for the one that serves the request. It also
    /// waits if the revision is already compacted. An earlier defragmentation would keep the deleted values.
    fn shrink(&self, member: usize) {
        self.compact_at(&[member]);
        self.ctl_until_ok(&[member], &["defrag", "--command-timeout=30s"]);
    }

    fn disarm(&self) {
        self.ctl_until_ok(&self.all_members(), &["alarm", "disarm"]);
    }

    /// Saves a snapshot, and returns its path for [`restore`](Self::restore).
    ///
    /// # Panics
    /// When `etcdctl` fails.
    pub fn snapshot(&self) -> PathBuf {
        let path = self.dir.path().join("snapshot.db");
        let _ = fs::remove_file(&path);
        self.try_ctl_at(&[0], &["snapshot", "save", path.to_str().unwrap()]).unwrap();
        path
    }

    /// Restores all members from a snapshot and starts them, as in a disaster recovery. Later writes are lost.
    ///
    /// # Panics
    /// When they cannot be restored.
    pub fn restore(&mut self, snapshot: &Path) {
        self.restore_as(snapshot, "etcd-cluster");
    }

    /// Like [`Etcd::restore`], with the `--initial-cluster-token` from which etcd derives its cluster ID.
    ///
    /// # Panics
    /// When they cannot be restored.
    pub fn restore_as(&mut self, snapshot: &Path, token: &str) {
        for member in 0..self.members.len() {
            if self.members[member].child.is_some() {
                self.kill(member);
            }
        }
        let cluster = self.initial_cluster();
        for member in &mut self.members {
            member.disk_number += 1;
            member.joins_existing_cluster = false;
            let mut command = Command::new("etcdctl");
            command.args(["snapshot", "restore"]).arg(snapshot).args(["--name", &member.name]);
            command.arg("--data-dir").arg(member.data(self.dir.path()));
            command.args(["--initial-cluster", &cluster, "--initial-advertise-peer-urls", &member.peer_url()]);
            command.args(["--initial-cluster-token", token]);
            output_of(command.env("ETCDCTL_API", "3")).unwrap();
        }
        assert!(self.start_all(), "etcd did not start\n{}", self.log());
    }

    /// Writes until etcd exceeds its quota, which needs a small `--quota-backend-bytes`. etcd then rejects all writes
    /// except deletes, until the test [frees the space](Self::free_space).
    ///
    /// # Panics
    /// When it does not become full.
    pub fn fill(&self) {
        let path = self.dir.path().join("filler");
        fs::write(&path, vec![b'x'; FILLER_BYTES]).unwrap();
        let mut number = 0;
        wait_for("etcd to be full", || {
            number += 1;
            let mut command = self.ctl_command(&self.all_members(), &["put", &format!("{FILLER_PREFIX}{number}")]);
            let error = output_of(command.stdin(File::open(&path).unwrap())).err()?;
            error.contains("database space exceeded").then_some(())
        });
    }

    /// Recovers from [`fill`](Self::fill): deletes its keys, compacts, defragments, and clears the alarm.
    ///
    /// # Panics
    /// When `etcdctl` keeps failing.
    pub fn free_space(&self) {
        self.ctl_until_ok(&self.all_members(), &["del", FILLER_PREFIX, "--prefix"]);
        for member in self.all_members() {
            self.shrink(member);
        }
        self.disarm();
    }

    /// Compacts etcd's history up to the current revision. A concurrent compaction is not an error.
    ///
    /// # Panics
    /// When `etcdctl` keeps failing.
    pub fn compact(&self) {
        self.compact_at(&self.all_members());
    }

    fn compact_at(&self, members: &[usize]) {
        // Every response has the current revision in its header, even for a missing key.
        let response = self.ctl_until_ok(members, &["get", "nothing", "--write-out=json"]);
        let revision =
            response.split_once("\"revision\":").map(|(_, rest)| rest.split([',', '}']).next().unwrap_or_default());
        let revision = revision.unwrap_or_else(|| panic!("no revision: {response}"));
        wait_for("the compaction", || match self.try_ctl_at(members, &["compaction", "--physical", revision]) {
            Err(error) if !error.contains("has been compacted") => retry_later(),
            _ => Some(()),
        });
    }
}
