//! Checks that the server's WAL is the one that a position refers to. The server itself accepts any start position.

use ratified_runtime::Cause;

use super::{CdcPosition, Lsn, gap::gap, record::Commit, wire::Connection};

fn restored(detail: &str, position: Lsn) -> Cause {
    gap(format!(
        "the source was restored or failed over: {detail} the job's position {position}. Connect to the original \
         server if you can"
    ))
}

/// Returns the server's timeline.
pub(super) async fn verify(connection: &mut Connection, database: u32, position: &CdcPosition) -> Result<u32, Cause> {
    let server = connection.query_one("IDENTIFY_SYSTEM").await?;
    let system: u64 = server.get(0)?;
    let timeline: u32 = server.get(1)?;
    let wal_end: Lsn = server.get(2)?;
    if (system, database) != (position.system, position.database) {
        return Err(gap(format!(
            "the job's position belongs to system identifier {} and database OID {}, but the source has {system} and \
             {database}. Correct the URL if it is wrong",
            position.system, position.database
        )));
    }
    if timeline != position.timeline {
        let mut history = String::new();
        if timeline > position.timeline {
            history = connection.query_one(&format!("TIMELINE_HISTORY {timeline}")).await?.get(1)?;
        }
        if end_of_timeline(&history, position.timeline).is_none_or(|end| end < position.lsn) {
            return Err(restored(&format!("its timeline {timeline} forked before"), position.lsn));
        }
    }
    if wal_end < position.lsn {
        return Err(restored(&format!("its WAL ends at {wal_end}, before"), position.lsn));
    }
    Ok(timeline)
}

fn end_of_timeline(history: &str, timeline: u32) -> Option<Lsn> {
    history.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|id| id.parse() == Ok(timeline))?;
        fields.next()?.parse().ok()
    })
}

/// Rereads the unconfirmed WAL just before a position. A server restored from a disk snapshot keeps its timeline and
/// its slot, and may since have written other transactions there.
///
/// A transaction's LSN is the start of its commit record. `Stream::open` starts replication at the LSN of the job's
/// last transaction, which is before the position. The original server sends that transaction again, and no other
/// before the position. If the slot's `confirmed` LSN is later, the server starts there instead, and sends none.
pub(super) struct Overlap {
    /// The LSN and time of the job's last transaction, until the server has sent it again.
    expected: Option<(Lsn, i64)>,
    /// The job's position.
    end: Lsn,
}

impl Overlap {
    /// `None` if the slot has confirmed the position, so that nothing is sent again.
    pub(super) fn new(position: &CdcPosition, confirmed: Lsn) -> Option<Self> {
        let (lsn, time) = position.last_commit;
        // Without a time, the job last read a snapshot, so there is no transaction to expect.
        let expected = time.filter(|_| confirmed <= lsn).map(|time| (lsn, time));
        (confirmed < position.lsn).then_some(Self { expected, end: position.lsn })
    }

    /// Returns whether a message is at or after the position. For the start of a transaction, `lsn` is that of
    /// `commit`. A keepalive has no `commit`, and its `lsn` is how far the server has decoded.
    pub(super) fn is_passed(&mut self, lsn: Lsn, commit: Option<Commit>) -> Result<bool, Cause> {
        let is_passed = lsn >= self.end;
        let is_consistent = match commit {
            _ if is_passed => self.expected.is_none(),
            Some(commit) => self.expected.take() == Some((commit.lsn, commit.unix_micros)),
            None => true,
        };
        if is_consistent { Ok(is_passed) } else { Err(restored("it has different transactions before", self.end)) }
    }
}
