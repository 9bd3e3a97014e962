//! Several sinks under one commit decision: a transaction is published in all of them or in none.
//!
//! A member is any [`TwoPhaseSink`], with a name and a route that maps each record to any number of the member's
//! records.
//!
//! * Members are published one after another, in the order they were added. After a crash, the retried commit completes
//!   the rest.
//! * In a job that commits directly, the first member that can decide does so, and is published first. The others
//!   stage.
//! * Each member needs its own [location](crate::author::Capabilities::places), because all see the same client and
//!   transaction id. This is checked at build and at open.
//! * Transactions store member names. Finish pending transactions before removing or renaming a member. Adding one is
//!   always safe.
//! * A failing member does not delay the others. A permanent failure after the decision stops the job once the others
//!   have committed.
//! * All handles and the source position must fit in [`MAX_HANDLE_BYTES`].
//! * If one member rejects a job's input, no member writes its outputs.
//!
//! ```
//! # use ratified::sinks::{composite::Composite, file::FileSink};
//! # #[derive(serde::Serialize, Clone)] struct Order { id: u64, cents: i64 }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let orders = FileSink::json_lines("out/orders", "orders".parse()?).build()?;
//! let sums = FileSink::json_lines("out/sums", "sums".parse()?).build()?;
//! let sink = Composite::builder()
//!     .member("orders", orders, |order: &Order, rows: &mut Vec<Order>| rows.push(order.clone()))
//!     .member("sums", sums, |order: &Order, rows: &mut Vec<i64>| rows.push(order.cents))
//!     .build()?;
//! # let _ = sink; Ok(()) }
//! ```

pub(crate) mod committer;
mod failures;
pub(crate) mod handle;
mod member;
pub(crate) mod names;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use async_trait::async_trait;

use self::member::Member;
use crate::{
    connector::{Capabilities, Decider, TwoPhaseSink},
    error::SinkError,
};

pub(crate) use self::{
    committer::CompositeCommitter, handle::CompositeHandle, names::MemberName, writer::CompositeWriter,
};
pub use self::{
    handle::MAX_HANDLE_BYTES,
    names::{CompositeError, MAX_MEMBERS, MAX_NAME_CHARS},
};

/// Several sinks that commit together. See the [module documentation](self).
pub struct Composite<R> {
    members: Arc<[Member<R>]>,
}

impl<R: Send + 'static> Composite<R> {
    /// Returns a builder without members.
    pub fn builder() -> CompositeBuilder<R> {
        CompositeBuilder { members: Vec::new(), name_error: None }
    }

    /// The names of the members, in the order in which they commit.
    pub fn member_names(&self) -> Vec<MemberName> {
        self.members.iter().map(|member| member.name().clone()).collect()
    }
}

impl<R> Clone for Composite<R> {
    fn clone(&self) -> Self {
        Self { members: self.members.clone() }
    }
}

impl<R> fmt::Debug for Composite<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.members.iter().map(|member| member.name()).collect();
        f.debug_struct("Composite").field("members", &names).finish_non_exhaustive()
    }
}

/// Builds a [`Composite`].
pub struct CompositeBuilder<R> {
    members: Vec<Member<R>>,
    name_error: Option<CompositeError>,
}

impl<R: Send + 'static> CompositeBuilder<R> {
    /// Adds a member. `route` maps a record to the member's records; it may run more than once per record, and must be
    /// deterministic. The name has 1 to 32 characters of `A-Z a-z 0-9 _ -` and must stay the same across restarts.
    #[must_use]
    pub fn member<S: TwoPhaseSink>(
        mut self,
        name: &str,
        sink: S,
        route: impl Fn(&R, &mut Vec<S::Record>) + Send + Sync + 'static,
    ) -> Self {
        match name.parse() {
            Ok(name) => self.members.push(Member::new(name, sink, route)),
            Err(error) => self.name_error = self.name_error.or(Some(error)),
        }
        self
    }

    /// Builds the sink without writing anything.
    ///
    /// # Errors
    /// See [`CompositeError`].
    pub fn build(self) -> Result<Composite<R>, CompositeError> {
        if let Some(error) = self.name_error {
            return Err(error);
        }
        if self.members.is_empty() || self.members.len() > MAX_MEMBERS {
            return Err(CompositeError::Count { count: self.members.len() });
        }
        for (index, member) in self.members.iter().enumerate() {
            if self.members.iter().skip(index + 1).any(|other| other.name() == member.name()) {
                return Err(CompositeError::Twice { name: member.name().clone() });
            }
        }
        check_distinct_places(&self.members)?;
        Ok(Composite { members: self.members.into() })
    }
}

fn check_distinct_places<R>(members: &[Member<R>]) -> Result<(), CompositeError> {
    let mut taken = BTreeMap::new();
    for member in members {
        for place in member.capabilities().places.into_iter().collect::<BTreeSet<_>>() {
            if let Some(first) = taken.insert(place.clone(), member.name()) {
                return Err(CompositeError::SamePlace { first: first.clone(), second: member.name().clone(), place });
            }
        }
    }
    Ok(())
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for Composite<R> {
    type Record = R;
    type Handle = CompositeHandle;
    type Writer = CompositeWriter<R>;
    type Committer = CompositeCommitter;

    fn capabilities(&self) -> Capabilities {
        let mut all: Vec<_> = self.members.iter().map(|member| member.capabilities()).collect();
        // Only the first member that can commit directly does so. The others need the start checks for staging.
        for after_decider in all.iter_mut().skip_while(|member| !member.holds_transaction).skip(1) {
            after_decider.services.always_stage();
        }
        all.into_iter().reduce(Capabilities::merge).unwrap_or_default()
    }

    async fn writer(&self) -> Result<CompositeWriter<R>, SinkError> {
        let mut writers = Vec::with_capacity(self.members.len());
        for member in &*self.members {
            writers.push(failures::named(member.name(), member.writer().await)?);
        }
        Ok(CompositeWriter::new(writers, None))
    }

    async fn direct_writer(&self) -> Result<Option<Decider<CompositeWriter<R>>>, SinkError> {
        for (index, member) in self.members.iter().enumerate() {
            let Some(decider) = failures::named(member.name(), member.direct_writer().await)? else { continue };
            let mut writers = Vec::with_capacity(self.members.len());
            for other in self.members.iter().filter(|other| other.name() != member.name()) {
                writers.push(failures::named(other.name(), other.writer().await)?);
            }
            writers.insert(index, decider.writer);
            // The commit record of one member cannot stand for the others.
            return Ok(Some(Decider::new(CompositeWriter::new(writers, Some(index)), decider.name)));
        }
        Ok(None)
    }

    async fn committer(&self) -> Result<CompositeCommitter, SinkError> {
        // Check again, because a symbolic link may have changed since the composite was built.
        check_distinct_places(&self.members).map_err(|error| SinkError::rejected(error.to_string()))?;
        let mut committers = Vec::with_capacity(self.members.len());
        for member in &*self.members {
            committers.push(failures::named(member.name(), member.committer().await)?);
        }
        Ok(CompositeCommitter::new(committers))
    }
}
