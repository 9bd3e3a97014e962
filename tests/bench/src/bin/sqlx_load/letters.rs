//! A handler and a hand-written loop for input with bad records, on sqlx 0.9 and PostgreSQL.
//!
//! Batches find overdrafts in the program. A single payment leaves them to the table's CHECK, inside a savepoint. The
//! loop inserts the letters of a transaction with one statement.

use std::slice;

use ratified::prelude::*;
use sqlx::{Acquire as _, PgConnection, PgPool};

use crate::{
    Payment,
    drivers::Statements as _,
    input::{Input, Line, Offsets},
    work,
};

const OVERDRAFT: &str = "the payment is an overdraft";

#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) per_commit: usize,
    pub(crate) per_call: usize,
}

pub(crate) fn naming_sink(pool: &PgPool) -> SqlSink<PgPool, Payment> {
    SqlSink::batch_with_rejects(pool, "balances", |db, payments: &[Payment], rejects| {
        work::count_call();
        Box::pin(async move {
            let mut valid = Vec::new();
            for (index, payment) in payments.iter().enumerate() {
                if payment.cents < 0 {
                    rejects.add(index, OVERDRAFT);
                } else {
                    // The statement does not use the texts, and the loop does not copy them either.
                    valid.push(Payment { currency: String::new(), reference: String::new(), ..*payment });
                }
            }
            PgPool::add(db, &valid).await
        })
    })
}

#[derive(Default)]
struct Letters {
    offsets: Vec<i64>,
    contents: Vec<String>,
    reasons: Vec<String>,
}

impl Letters {
    fn add(&mut self, offset: i64, line: String, reason: impl ToString) {
        self.offsets.push(offset);
        self.contents.push(line);
        self.reasons.push(reason.to_string());
    }

    async fn insert(self, db: &mut PgConnection) -> Result<(), BoxError> {
        if !self.offsets.is_empty() {
            let insert = sqlx::query("INSERT INTO rejects SELECT * FROM unnest($1::int8[]::text[], $2, $3)");
            insert.bind(self.offsets).bind(self.contents).bind(self.reasons).execute(db).await?;
        }
        Ok(())
    }
}

pub(crate) async fn checked_loop(pool: &PgPool, input: &str, is_batch: bool, sizes: Sizes) -> Result<(), BoxError> {
    let mut lines = Input::open(input)?.peekable();
    while lines.peek().is_some() {
        let mut transaction = pool.begin().await?;
        let mut letters = Letters::default();
        let mut batch = Vec::new();
        let mut offsets = Offsets::new();
        for line in lines.by_ref().take(sizes.per_commit) {
            let Line { text: line, partition, next_offset: offset } = line?;
            offsets.insert(partition, offset);
            match serde_json::from_str::<Payment>(&line) {
                Err(error) => letters.add(offset, line, error),
                Ok(payment) if is_batch && payment.cents < 0 => letters.add(offset, line, OVERDRAFT),
                Ok(payment) if is_batch => batch.push(payment),
                Ok(payment) => {
                    let mut savepoint = transaction.begin().await?;
                    match PgPool::add(&mut savepoint, slice::from_ref(&payment)).await {
                        Ok(()) => savepoint.commit().await?,
                        Err(error) => savepoint.rollback().await.map(|()| letters.add(offset, line, error))?,
                    }
                }
            }
            if batch.len() == sizes.per_call {
                PgPool::add(&mut transaction, &std::mem::take(&mut batch)).await?;
            }
        }
        if !batch.is_empty() {
            PgPool::add(&mut transaction, &batch).await?;
        }
        letters.insert(&mut transaction).await?;
        PgPool::save(&mut transaction, offsets).await?;
        transaction.commit().await?;
    }
    work::print(0);
    Ok(())
}
