//! Files of payments, and the balances that they must produce.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{BufWriter, Write as _},
};

use anyhow::Result;
use ratified_compare::Sample;
use tempfile::NamedTempFile;

use crate::{options::Options, source::Source};

pub(crate) const ACCOUNTS: u64 = 10_000;
/// Receives one payment in a hundred.
pub(crate) const BUSY_ACCOUNT: u64 = 0;
/// Larger than any balance, so the CHECK constraint rejects it.
const OVERDRAFT: i64 = -1_000_000_000_000;

/// A run of this share of the planned length is enough to estimate a program's speed.
const TRIAL_SHARE: f64 = 0.3;

/// The contents of the tables after a run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expected {
    pub(crate) balances: BTreeMap<u64, i64>,
    pub(crate) rejected: u64,
}

impl Expected {
    pub(crate) fn add(&mut self, account: u64, cents: i64) {
        *self.balances.entry(account).or_default() += cents;
    }
}

/// The percentages of bad records.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Defects {
    pub(crate) malformed: u64,
    pub(crate) overdrafts: u64,
}

pub(crate) struct Input {
    pub(crate) file: NamedTempFile,
    /// The argument for `sqlx_load`: the file, or a topic with its lines.
    pub(crate) location: String,
    pub(crate) records: u64,
    pub(crate) expected: Expected,
}

impl Input {
    /// An input that `run` takes about `--seconds` for. `--rows` sets the size instead.
    pub(crate) fn for_a_round(
        options: &Options,
        source: Source<'_>,
        defects: Defects,
        run: impl Fn(&Self) -> Result<Sample>,
    ) -> Result<Self> {
        let write = |records| source.publish(Self::write(records, defects)?);
        if let Some(records) = options.rows {
            return write(records);
        }
        let trial_seconds = TRIAL_SHARE * options.seconds;
        let mut records = 500;
        loop {
            let seconds = run(&write(records)?)?.seconds;
            let records_in = |wanted: f64| (records as f64 * wanted / seconds).ceil() as u64;
            if seconds >= trial_seconds {
                return write(records_in(options.seconds));
            }
            records = records_in(2.0 * trial_seconds);
        }
    }

    pub(crate) fn write(records: u64, defects: Defects) -> Result<Self> {
        let file = NamedTempFile::with_suffix(".jsonl")?;
        let mut writer = BufWriter::new(file.reopen()?);
        let mut expected = Expected::default();
        for id in 0..records {
            if random(id, "malformed") % 100 < defects.malformed {
                expected.rejected += 1;
                writer.write_all(malformed_line(id).as_bytes())?;
                continue;
            }
            let is_busy = random(id, "busy").is_multiple_of(100);
            let account = if is_busy { BUSY_ACCOUNT } else { random(id, "account") % ACCOUNTS };
            let mut cents = i64::try_from(random(id, "cents") % 50_000 + 1)?;
            if random(id, "rejected") % 100 < defects.overdrafts {
                cents = OVERDRAFT;
                expected.rejected += 1;
            } else {
                expected.add(account, cents);
            }
            writer.write_all(line(id, account, cents).as_bytes())?;
        }
        writer.into_inner()?.sync_all()?;
        Ok(Self { location: file.path().display().to_string(), file, records, expected })
    }
}

/// A payment of about 125 bytes.
pub(crate) fn line(id: u64, account: u64, cents: i64) -> String {
    let paid_at_ms = 1_709_251_200_000 + id * 17;
    let reference = random(id, "reference");
    format!(
        "{{\"id\":{id},\"account\":{account},\"cents\":{cents},\"currency\":\"EUR\",\"paid_at_ms\":{paid_at_ms},\
         \"reference\":\"invoice-{reference:016x}\"}}\n"
    )
}

pub(crate) fn malformed_line(id: u64) -> String {
    line(id, 0, 0).replace("\"cents\":0", "\"cents\":\"none\"")
}

/// The same in every run.
pub(crate) fn random(id: u64, purpose: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (id, purpose).hash(&mut hasher);
    hasher.finish()
}
