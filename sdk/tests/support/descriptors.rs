//! Helpers that run a test in a child process with a low open file limit, and use up its file descriptors.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
    process::Command,
};

use ratified::{
    ClientName, Committed, Epoch, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, spi::Certainty,
};

const DIR: &str = "SINK_SCARCE_DIR";

pub(crate) fn client() -> ClientName {
    "shop.sink.0".parse().unwrap()
}

/// Returns the n-th transaction of the client.
pub(crate) fn txn(n: usize) -> TxnContext {
    TxnContext::new(client(), format!("0190f2c4-7a61-7c3e-9d0a-0d0f{n:08x}").parse().unwrap(), Epoch::FIRST)
}

/// Opens files until only `left` descriptors remain free.
pub(crate) fn take_all_but(left: usize) -> Vec<File> {
    let mut taken: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    taken.truncate(taken.len() - left);
    taken
}

/// Returns the working directory of the child process.
pub(crate) fn dir_of_child() -> PathBuf {
    PathBuf::from(env::var_os(DIR).unwrap())
}

/// Runs a test of this binary in a process of its own that may have 64 files open.
pub(crate) fn run_with_few_files(test: &str, dir: &Path) {
    let mut shell = Command::new("bash");
    shell.args(["-c", "ulimit -n 64; exec \"$@\"", "bash"]);
    run_around(shell, test, dir);
}

/// Runs a test of this binary in a child process, which the wrapper command `around` starts.
pub(crate) fn run_around(mut around: Command, test: &str, dir: &Path) {
    let output = around.arg(env::current_exe().unwrap()).args([test, "--exact", "--ignored"]).env(DIR, dir).output();
    let output = output.unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    // A name that matches no test also exits successfully, so check that one test ran.
    assert!(output.status.success() && report.contains("ok. 1 passed"), "{test}: {report}");
}

/// Commits and aborts with 0, 1, 2, ... free descriptors, until a commit succeeds. Returns the number of free
/// descriptors at that point.
pub(crate) async fn outcomes_with_few_files<S: TwoPhaseSink<Record = u64>>(sink: &S) -> usize {
    let committer = sink.committer().await.unwrap();
    for left in 0..8 {
        let [committed, aborted] = [txn(2 * left + 1), txn(2 * left + 2)];
        let mut handles = Vec::new();
        for txn in [&committed, &aborted] {
            let mut writer = sink.writer().await.unwrap();
            let mut handle = writer.begin(txn).await.unwrap();
            writer.write(txn, &mut handle, vec![left as u64]).await.unwrap();
            writer.pre_commit(txn, &mut handle).await.unwrap();
            handles.push(handle);
        }
        let taken = take_all_but(left);
        let scarce = committer.commit(&committed, &handles[0]).await;
        let _ = committer.abort(&aborted, Some(&handles[1])).await;
        drop(taken);
        committer.abort(&aborted, Some(&handles[1])).await.unwrap();
        let known = committer.commit(&committed, &handles[0]).await;
        match scarce {
            Ok(found) => {
                assert_eq!((found, known.unwrap()), (Committed::Now, Committed::Already));
                return left;
            }
            Err(SinkError::Retry { cause, certainty, .. }) => {
                let message = cause.to_string();
                let remedy = "(raise the open file limit with ulimit -n or LimitNOFILE=)";
                assert!(message.contains(remedy) && message.contains("Too many open files"), "{left}: {message}");
                assert!(certainty == Certainty::Indeterminate || known.is_ok(), "{left}");
                let _ = known.unwrap();
            }
            Err(error) => panic!("{left}: {error}"),
        }
    }
    panic!("8 files are too few");
}
