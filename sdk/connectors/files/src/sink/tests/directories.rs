//! Tests of the file sink in awkward directories: symbolic links, other mounts, missing permissions, a full disk, and
//! directories that another program removes or replaces.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use ratified_servers::{SmallDisk, process::User};

use super::*;
use crate::spi::FileSinkTuning as _;

/// Begins a transaction in a new writer. The error is the message of the sink's rejection.
async fn begin(sink: &FileSink<&'static str>) -> Result<(), String> {
    let begun = sink.writer().await.unwrap().begin(&txn(1)).await;
    begun.map(drop).map_err(|error| rejection::<()>(Err(error)))
}

#[tokio::test]
async fn the_root_may_be_a_symbolic_link_or_have_an_unusual_name() {
    for name in ["real", "two\nlines", "ä\u{202e}\"' "] {
        let fixture = Fixture::new();
        let real = fixture.dir.path().join(name);
        fs::create_dir(&real).unwrap();
        symlink(&real, fixture.root()).unwrap();
        for (root, number) in [(fixture.root(), 1), (real.clone(), 2)] {
            let sink = FileSink::raw(root, target("o")).build().unwrap();
            let handle = stage(&sink, &txn(number), &["o"]).await.unwrap();
            assert_eq!(commit(&sink, &txn(number), &handle).await.unwrap(), Committed::Now);
        }
        assert_eq!(read_target(&real, &target("o")).unwrap(), b"oo");
    }
}

#[tokio::test]
async fn a_dangling_link_and_an_overlong_path_are_rejected_before_anything_is_staged() {
    let fixture = Fixture::new();
    symlink(fixture.dir.path().join("gone"), fixture.root()).unwrap();
    let message = begin(&fixture.builder().build().unwrap()).await.unwrap_err();
    let staging = fixture.staging();
    assert!(message.contains(&format!("cannot create {}: File exists", staging.display())), "{message}");
    let long = fixture.dir.path().join("d".repeat(256));
    let sink = FileSink::raw(&long, target("o")).build().unwrap();
    let message = begin(&sink).await.unwrap_err();
    assert!(message.contains("File name too long") && message.contains(&long.display().to_string()), "{message}");
}

#[tokio::test]
async fn a_staging_directory_on_another_file_system_is_rejected_before_anything_is_staged() {
    let fixture = Fixture::new();
    let disk = SmallDisk::mount(1 << 20);
    fs::create_dir(fixture.root()).unwrap();
    symlink(disk.path(), fixture.root().join(".staged")).unwrap();
    let message = begin(&fixture.builder().build().unwrap()).await.unwrap_err();
    let expected = format!(
        "cannot move files from the staging directory to {} (the staging and output directories must be on one file \
         system): Invalid cross-device link",
        fixture.root().join(format!(".probe-{CLIENT}")).display()
    );
    assert!(message.contains(&expected), "{message}");
    assert_eq!((fixture.staged(), names(&fixture.root())), (Vec::new(), vec![".staged".to_owned()]));
}

const ROOT_ENV_VAR: &str = "FILE_SINK_CLOSED_DIR";

#[tokio::test]
#[ignore = "the next test runs this one in a child process, as another user"]
async fn child_of_another_user() {
    let root = PathBuf::from(std::env::var_os(ROOT_ENV_VAR).unwrap());
    let message = begin(&FileSink::raw(&root, target("o")).build().unwrap()).await.unwrap_err();
    let operation = if root.join(".staged").exists() {
        format!("move files from the staging directory to {}", root.join(format!(".probe-{CLIENT}")).display())
    } else {
        format!("create {}", root.join(".staged").join(CLIENT).display())
    };
    assert!(message.contains(&format!("cannot {operation}: Permission denied")), "{message}");
}

#[tokio::test]
async fn an_unwritable_directory_is_rejected_before_anything_is_staged() {
    let chmod = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    let user = User::unprivileged(&["nobody", "daemon"]);
    for may_stage in [false, true] {
        let fixture = Fixture::new();
        fs::create_dir(fixture.root()).unwrap();
        if may_stage {
            fs::create_dir_all(fixture.staging()).unwrap();
            chmod(&fixture.staging(), 0o777);
        }
        chmod(fixture.dir.path(), 0o755);
        chmod(&fixture.root(), 0o555);
        // The other user may have no access to the build directory, so the test binary is copied.
        let program = fixture.dir.path().join("program");
        fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
        let mut child = std::process::Command::new(&program);
        child.args(["sink::tests::directories::child_of_another_user", "--exact", "--ignored"]);
        if let Some(user) = user {
            user.run(&mut child);
        }
        let output = child.env(ROOT_ENV_VAR, fixture.root()).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
        chmod(&fixture.root(), 0o755);
    }
}

#[tokio::test]
async fn a_full_disk_fails_pre_commit_and_an_abort_frees_space_for_the_next_transaction() {
    let disk = SmallDisk::mount(1 << 20);
    let sink = FileSink::<String>::raw(disk.path().join("out"), target("o")).max_record_bytes(4 << 20).build().unwrap();
    let committer = sink.committer().await.unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    let _ = writer.write(&txn(1), &mut handle, vec!["x".repeat(2 << 20)]).await;
    for _ in 0..2 {
        let message = writer.pre_commit(&txn(1), &mut handle).await.unwrap_err().to_string();
        assert!(message.contains("cannot write ") && message.contains("No space left on device"), "{message}");
    }
    assert_eq!(committer.list_staged(&CLIENT.parse().unwrap()).await.unwrap(), [id(1)]);
    committer.abort(&txn(1), None).await.unwrap();
    let mut handle = writer.begin(&txn(2)).await.unwrap();
    writer.write(&txn(2), &mut handle, vec!["y".repeat(800 << 10)]).await.unwrap();
    writer.pre_commit(&txn(2), &mut handle).await.unwrap();
    assert_eq!(committer.commit(&txn(2), &handle).await.unwrap(), Committed::Now);
    assert_eq!(read_target(sink.root(), &target("o")).unwrap().len(), 800 << 10);
}

#[tokio::test]
async fn files_removed_or_replaced_while_the_transaction_is_open_fail_pre_commit() {
    type Interference = fn(&Fixture);
    let interferences: [(&str, Interference); 3] = [
        ("No such file or directory", |fixture| fs::remove_dir_all(fixture.root()).unwrap()),
        // The root is renamed, and a new one is created.
        ("No such file or directory", |fixture| {
            fs::rename(fixture.root(), fixture.dir.path().join("aside")).unwrap();
            fs::create_dir_all(fixture.staging()).unwrap();
        }),
        ("it was replaced by another file", |fixture| {
            let file = fixture.staging().join(&fixture.staged()[0]);
            fs::copy(&file, fixture.dir.path().join("copy")).unwrap();
            fs::rename(fixture.dir.path().join("copy"), file).unwrap();
        }),
    ];
    for (why, interfere) in interferences {
        let fixture = Fixture::new();
        let sink = fixture.builder().buffer_bytes(1).build().unwrap();
        let (mut writer, mut handle) = open_txn(&sink).await;
        writer.write(&txn(1), &mut handle, vec!["o1"]).await.unwrap();
        interfere(&fixture);
        let message = writer.pre_commit(&txn(1), &mut handle).await.unwrap_err().to_string();
        assert!(message.contains(&fixture.staging().display().to_string()) && message.contains(why), "{message}");
        // A restarted job succeeds.
        let handle = stage(&fixture.builder().build().unwrap(), &txn(2), &["o1"]).await.unwrap();
        assert_eq!(commit(&sink, &txn(2), &handle).await.unwrap(), Committed::Now);
        assert_eq!(fixture.read("o"), "o1");
    }
}

#[tokio::test]
async fn a_directory_removed_after_pre_commit_is_reported_as_lost_by_commit() {
    let (fixture, sink, handle) = prepared(&["o1"]).await;
    fs::remove_dir_all(fixture.root()).unwrap();
    let message = rejection(commit(&sink, &txn(1), &handle).await);
    assert!(message.starts_with(&format!("{} is lost", handle.file_names()[0])), "{message}");
}

/// A symbolic link imitates a case-insensitive file system, where both client names lead to one directory.
#[tokio::test]
async fn clients_that_share_a_staging_directory_do_not_touch_each_others_files() {
    let (fixture, sink) = default_sink();
    fs::create_dir_all(fixture.staging()).unwrap();
    symlink(fixture.staging(), fixture.root().join(".staged/Shop.Sink.3")).unwrap();
    let mut other = txn(2);
    other.client = "Shop.Sink.3".parse().unwrap();
    let ours = stage(&sink, &txn(1), &["o1"]).await.unwrap();
    let theirs = stage(&sink, &other, &["o2"]).await.unwrap();
    assert_eq!((staged_ids(&sink, CLIENT).await, staged_ids(&sink, "Shop.Sink.3").await), (vec![id(1)], vec![id(2)]));
    let same_id_as_other = txn(2);
    sink.committer().await.unwrap().abort(&same_id_as_other, None).await.unwrap();
    assert_eq!(commit(&sink, &other, &theirs).await.unwrap(), Committed::Now);
    assert_eq!(commit(&sink, &txn(1), &ours).await.unwrap(), Committed::Now);
    assert_eq!(fixture.read("o"), "o1o2");
}
