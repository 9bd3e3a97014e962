//! Stages one transaction in every member.

use std::{fmt, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;

use super::{
    failures::{Failures, named},
    handle::{CompositeHandle, MemberHandle},
    member::MemberWriter,
    names::MemberName,
};
use crate::{
    connector::{SinkWriter, TxnContext, WriterCapabilities, WriterHooks, WriterRecordHooks, hooks::JoiningLetters},
    error::{ErrorScope, SinkError},
};

/// Writes to and flushes all members concurrently. A retry skips the members that have succeeded.
pub struct CompositeWriter<R> {
    members: Vec<MemberWriter<R>>,
    /// The index of the member that commits directly.
    decider: Option<usize>,
}

type WithHandle<'a, R> = (&'a mut MemberWriter<R>, &'a mut MemberHandle);

impl<R> CompositeWriter<R> {
    pub(super) fn new(members: Vec<MemberWriter<R>>, decider: Option<usize>) -> Self {
        Self { members, decider }
    }

    fn with_handles<'a>(&'a mut self, handle: &'a mut CompositeHandle) -> Result<Vec<WithHandle<'a, R>>, SinkError> {
        let names = self.members.iter().map(|member| member.name());
        if !names.eq(handle.members.iter().map(|(name, _)| name)) {
            return Err(SinkError::unusable("the handle was not created by this writer"));
        }
        let handles = handle.members.iter_mut().map(|(_, handle)| handle);
        Ok(self.members.iter_mut().zip(handles).collect())
    }
}

/// Returns the most severe error, because that decides whether the runtime may retry.
fn combine(results: Vec<(MemberName, Result<(), SinkError>)>) -> Result<(), SinkError> {
    let mut failures = Failures::default();
    for (name, result) in results {
        failures.note(&name, result);
    }
    failures.before_decision()
}

async fn undo<R>(txn: &TxnContext, members: Vec<WithHandle<'_, R>>) -> Result<(), SinkError> {
    for (member, handle) in members {
        let undone = member.undo_write(txn, handle).await;
        named(member.name(), undone)?;
    }
    Ok(())
}

impl<R> fmt::Debug for CompositeWriter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.members.iter().map(|member| member.name()).collect();
        f.debug_struct("CompositeWriter").field("members", &names).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for CompositeWriter<R> {
    type Record = R;
    type Handle = CompositeHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<CompositeHandle, SinkError> {
        let mut handle = CompositeHandle { members: Vec::with_capacity(self.members.len()) };
        for member in &mut self.members {
            let begun = member.begin(txn).await;
            handle.members.push((member.name().clone(), named(member.name(), begun)?));
        }
        handle.check_size()?;
        Ok(handle)
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut CompositeHandle,
        mut records: Vec<R>,
    ) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut CompositeHandle) -> Result<(), SinkError> {
        let flushed = self.with_handles(handle)?.into_iter().map(|(member, handle)| async move {
            let flushed = member.pre_commit(txn, handle).await;
            (member.name().clone(), flushed)
        });
        combine(join_all(flushed).await)?;
        handle.check_size().map_err(|error| error.or_scope(ErrorScope::Capacity))
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &CompositeHandle) -> Result<(), SinkError> {
        let member = self.decider.and_then(|index| self.members.get_mut(index));
        let Some((part, member)) = member.and_then(|member| Some((handle.get(member.name())?, member))) else {
            return Err(SinkError::unusable("no member of this writer commits directly"));
        };
        let decided = member.decide(txn, part).await;
        named(member.name(), decided)
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<R: Send + 'static> WriterHooks for CompositeWriter<R> {
    fn capabilities(&self) -> WriterCapabilities {
        let members = self.members.iter().map(|member| member.capabilities());
        members.reduce(WriterCapabilities::merge).unwrap_or_default()
    }

    fn is_full(&self) -> bool {
        self.members.iter().any(|member| member.is_full())
    }

    fn staged_bytes(&self) -> u64 {
        self.members.iter().map(|member| member.staged_bytes()).sum()
    }

    fn time_waited(&self) -> Duration {
        self.members.iter().map(|member| member.time_waited()).max().unwrap_or_default()
    }
}

#[async_trait]
impl<R: Send + 'static> WriterRecordHooks for CompositeWriter<R> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut CompositeHandle,
        records: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        for member in &mut self.members {
            member.route(records); // Picks the member's share of the batch, which its `write` then takes.
        }
        let written = self.with_handles(handle)?.into_iter().map(|(member, handle)| async move {
            let written = member.write(txn, handle).await;
            (member.name().clone(), written)
        });
        combine(join_all(written).await)
    }

    fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        self.members.iter_mut().try_for_each(|member| {
            let checked = member.check_record(record);
            named(member.name(), checked)
        })
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut CompositeHandle,
        records: &mut Vec<R>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let mut members = self.with_handles(handle)?;
        // Members that cannot undo a batch receive it only after the others have accepted it.
        members.sort_by_key(|(member, _)| !member.capabilities().can_undo);
        let mut written: Vec<WithHandle<'_, R>> = Vec::new();
        for (member, handle) in members {
            member.route(records);
            let tried = member.try_write(txn, handle).await;
            let batch_result = named(member.name(), tried)?;
            match named(member.name(), batch_result) {
                Ok(()) => written.push((member, handle)),
                // An inner error promises that no member keeps the batch. If one must, the transaction has to end.
                Err(error) if written.iter().any(|(member, _)| !member.capabilities().can_undo) => return Err(error),
                Err(error) => return undo(txn, written).await.map(|()| Err(error)),
            }
        }
        Ok(Ok(()))
    }

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut CompositeHandle) -> Result<(), SinkError> {
        undo(txn, self.with_handles(handle)?).await
    }

    /// Letters for several sinks are staged in all of them, because a handle has either every member or none.
    async fn offer_letters(&mut self, txn: &TxnContext, letters: Vec<R>) -> Result<Option<JoiningLetters>, SinkError> {
        let [member] = self.members.as_mut_slice() else { return Ok(None) };
        member.route(&letters);
        let offered = member.offer_letters(txn).await;
        named(member.name(), offered)
    }

    async fn add_letters(&mut self, txn: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError> {
        let Some(member) = self.decider.and_then(|index| self.members.get_mut(index)) else { return Ok(false) };
        member.add_letters(txn, letters).await
    }
}
