//! Runs the statements of keyed targets.

use bytes::Bytes;

use super::{
    Transaction,
    statements::{Statements, audit},
};
use crate::{
    database::Failure,
    sink::{
        config::PostgresStep,
        fault::{Classify, Fault},
        keyed::locks,
        targets::Target,
    },
};

const MIN_PIPELINED_BYTES: usize = 16 * 1024;

impl Transaction {
    pub(super) async fn apply(&mut self, runs: Vec<(&Target, Bytes)>, classify: Classify) -> Result<(), Fault> {
        self.finish_applying().await?;
        let mut statements = Statements::default();
        for (target, rows) in runs {
            self.settings.step(PostgresStep::Copy);
            statements.add(target, rows, &self.settings);
        }
        self.keyed_statements += statements.changes;
        match self.conn.execute(&statements.list).await {
            Ok(counts) => {
                statements.check_counts(&counts, &self.settings)?;
                statements.report_dropped(&counts, &self.settings);
                Ok(())
            }
            Err((index, failure)) => Err(self.classify(failure, statements.target(index), classify).await),
        }
    }

    /// Like [`apply`](Self::apply), but may leave one large statement in flight.
    pub(super) async fn start_applying(&mut self, runs: Vec<(&Target, Bytes)>) -> Result<(), Fault> {
        let (target, keyed, rows) = match runs.as_slice() {
            [] => return Ok(()),
            [(target @ Target { keyed: Some(keyed), .. }, rows)] => (*target, keyed, rows),
            _ => return self.apply(runs, Fault::of_target).await,
        };
        let needs_queries =
            keyed.guard.is_some() || keyed.unmatched.is_some() || audit(target, &self.settings).is_some();
        if needs_queries || rows.len() < MIN_PIPELINED_BYTES {
            return self.apply(runs, Fault::of_target).await;
        }
        let statements = keyed.statements(rows.clone());
        // Each statement in flight costs a round trip here.
        if statements.len() > 2 {
            return self.apply(runs, Fault::of_target).await;
        }
        self.settings.step(PostgresStep::Copy);
        self.keyed_statements += statements.len();
        for (statement, rows) in statements {
            let (statement, arrays) = keyed.bind(statement, &rows);
            if !self.conn.is_prepared(statement) {
                // Preparing would fail in an aborted transaction, and hide the cause.
                self.finish_applying().await?;
            }
            let sent = self.conn.start_statement(statement, arrays).await;
            self.finish_applying().await?;
            match sent {
                Ok(sent) => self.sent = Some((target.index, sent)),
                Err(failure) => return Err(self.classify(failure, Some(target), Fault::of_target).await),
            }
        }
        Ok(())
    }

    pub(super) async fn finish_applying(&mut self) -> Result<(), Fault> {
        let Some((table, sent)) = self.sent.take() else { return Ok(()) };
        let Err(failure) = self.conn.finish_statement(sent).await else { return Ok(()) };
        Err(self.classify(failure, self.targets.tables.get(table), Fault::of_target).await)
    }

    /// Names the other transactions if a lock has timed out, and otherwise classifies the failure.
    pub(super) async fn classify(&self, failure: Failure, target: Option<&Target>, classify: Classify) -> Fault {
        self.settings.contention.note(&failure);
        let Some(target) = target else { return failure.into() };
        let blocked = locks::name_blockers(&self.settings, &target.table, &failure).await;
        blocked.map_or_else(|| classify(failure, target, &self.settings), Fault::from)
    }
}
