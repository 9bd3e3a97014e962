//! Jobs of 0.5.0 that count every call of the code that they supply. No record fails.
//!
//! `allowed.txt` has the kinds of call that each case made on 0.5.0. `tests/compat` runs the cases, and its README has the details.

mod sinks;
mod source;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs, mem,
    path::Path,
    sync::Mutex,
    time::Duration,
};

use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource, Pipeline},
    prelude::*,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::{
    sinks::{Forward, Table},
    source::Numbers,
};

pub(crate) const ALLOWED: &str = include_str!("allowed.txt");
const RECORDS: u64 = 20;

static CALLS: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

fn count(kind: &'static str) {
    *CALLS.lock().unwrap().entry(kind).or_default() += 1;
}

fn counted<T>(kind: &'static str, result: T) -> T {
    count(kind);
    result
}

/// Defines wrappers that count the calls of their standard traits.
macro_rules! counted_types {
    ($($name:ident),*) => {$(
        struct $name<T = u64>(T);

        impl<T: Default> Default for $name<T> {
            fn default() -> Self {
                counted(concat!(stringify!($name), "::default"), Self(T::default()))
            }
        }

        impl<T: Clone> Clone for $name<T> {
            fn clone(&self) -> Self {
                counted(concat!(stringify!($name), "::clone"), Self(self.0.clone()))
            }
        }

        impl<T: PartialEq> PartialEq for $name<T> {
            fn eq(&self, other: &Self) -> bool {
                counted(concat!(stringify!($name), "::eq"), self.0 == other.0)
            }
        }

        impl<T: fmt::Debug> fmt::Debug for $name<T> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                counted(concat!(stringify!($name), "::fmt"), self.0.fmt(f))
            }
        }

        impl<T: Serialize> Serialize for $name<T> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                counted(concat!(stringify!($name), "::serialize"), self.0.serialize(serializer))
            }
        }

        impl<'de, T: Deserialize<'de>> Deserialize<'de> for $name<T> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                counted(concat!(stringify!($name), "::deserialize"), T::deserialize(deserializer).map(Self))
            }
        }
    )*};
}

counted_types!(Input, Output, Position, Total, Handle);

/// Runs a case twice, the second time with more input, and returns the kinds of call. Only one case may run at a time.
///
/// The words of `case` choose the job. The source is idle for `pause` in each run, which reveals the calls of timers.
pub(crate) async fn kinds(case: &str, pause: Duration) -> BTreeSet<String> {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let table = Table::default();
    for end in [RECORDS / 2, RECORDS] {
        let source = Numbers::new(end, has(case, "rewinds"), pause);
        if has(case, "direct") {
            run(case, dir.path(), steps(case, CustomSource::new(source)).sink(Direct::new(table.clone()))).await;
        } else {
            let files = FileSink::json_lines(&out, "rows".parse().unwrap()).build().unwrap();
            run(case, dir.path(), steps(case, source).sink(Forward(files))).await;
        }
    }
    let rows = if has(case, "direct") { table.rows() } else { published(&out) };
    assert_eq!(rows, Vec::from_iter(0..RECORDS), "{case}");

    let mut kinds = BTreeSet::new();
    for (kind, calls) in mem::take(&mut *CALLS.lock().unwrap()) {
        kinds.insert(kind.to_owned());
        // A second call for one record is a kind of its own.
        if calls > RECORDS && ["step::", "Input::", "Output::"].iter().any(|start| kind.starts_with(start)) {
            kinds.insert(format!("{kind}(repeated)"));
        }
    }
    kinds
}

fn has(case: &str, word: &str) -> bool {
    case.split(' ').any(|own| own == word)
}

fn steps<J: JobSource<Value = Input>>(case: &str, source: J) -> Pipeline<J, Output> {
    let steps = Job::named("calls")
        .source(source)
        .parse(|input| counted("step::parse", Ok(Output(input.0))))
        .map(|value| counted("step::map", value))
        .try_map(|value| counted("step::try_map", Ok(value)))
        .filter(|_| counted("step::filter", true))
        .try_filter(|_| counted("step::try_filter", Ok(true)))
        .flat_map(|value| counted("step::flat_map", [value]))
        .try_flat_map(|value| counted("step::try_flat_map", Ok([value])));
    if has(case, "pure") {
        return steps.pure();
    }
    if !has(case, "stateful") {
        return steps;
    }
    let steps = steps.map_async(2, |value| async move { counted("step::map_async", Ok(value)) });
    steps.stateful(State::version(1).max_bytes(1000), |total: &mut Total, _, emit| {
        count("step::stateful");
        emit.push(Output(total.0));
        total.0 += 1;
        Ok(())
    })
}

async fn run<J: JobSource, S: TwoPhaseSink>(case: &str, dir: &Path, mut job: JobBuilder<J, S>) {
    if has(case, "letters") {
        let convert = |letter: &DeadLetter| counted("dead_letters_with", letter.clone());
        job = job.dead_letters_with(FileSink::json(dir.join("rejects")), convert);
    }
    job =
        if has(case, "disk") { job.state_dir(dir.join("state")) } else { job.state_in_destination().durable_dir(dir) };
    let job = job.on_progress(|_| count("on_progress")).stop_on_signals(false).require_position(false);
    job.batch_records(2).checkpoint_records(4).run().await.unwrap();
}

fn published(dir: &Path) -> Vec<u64> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let text: String = paths.filter(|path| path.is_file()).map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut rows: Vec<_> = text.lines().map(|line| line.parse().unwrap()).collect();
    rows.sort_unstable();
    rows
}
