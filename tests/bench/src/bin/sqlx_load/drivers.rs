//! The statements that the job and the loop share, on each driver.

use std::collections::BTreeMap;

use deadpool_postgres::tokio_postgres::types::Type;
use ratified::{
    BoxError,
    sinks::sql::{Driver, HandlerFuture, TokioPostgres},
};

use crate::{Payment, input::Offsets};

const ADD: &str = "UPDATE balances SET cents = cents + $1 WHERE account = $2";
const ADD_BATCH: &str = "UPDATE balances SET cents = cents + amount \
    FROM unnest($1::int8[], $2::int8[]) AS totals (payee, amount) WHERE account = payee";
const SAVE_OFFSET: &str = "UPDATE offsets SET next_offset = $1 WHERE part = $2";
const SAVE_OFFSETS: &str = "UPDATE offsets SET next_offset = moved_to \
    FROM unnest($1::int4[], $2::int8[]) AS moves (moved, moved_to) WHERE part = moved";

pub(crate) trait Statements: Driver {
    /// Uses the statement for a batch if there are several payments.
    fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a>;

    /// Updates the offset rows with one statement.
    fn save(db: Self::Db<'_>, offsets: Offsets) -> HandlerFuture<'_>;

    /// One transaction of the hand-written loop.
    async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError>;
}

/// The payments of one statement, and the offsets after them.
pub(crate) type Call = Result<(Vec<Payment>, Offsets), BoxError>;

macro_rules! sqlx_loop {
    () => {
        async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError> {
            let mut transaction = self.begin().await?;
            let mut offsets = Offsets::new();
            for call in calls {
                let (payments, ends) = call?;
                Self::add(&mut transaction, &payments).await?;
                offsets.extend(ends);
            }
            Self::save(&mut transaction, offsets).await?;
            Ok(transaction.commit().await?)
        }
    };
}

macro_rules! sqlx_postgres {
    ($sqlx:ident) => {
        impl Statements for $sqlx::PgPool {
            fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a> {
                let query = if let [payment] = payments {
                    $sqlx::query(ADD).bind(payment.cents).bind(payment.account)
                } else {
                    let (accounts, amounts): (Vec<i64>, Vec<i64>) = totals(payments).into_iter().unzip();
                    $sqlx::query(ADD_BATCH).bind(accounts).bind(amounts)
                };
                Box::pin(async move { Ok(query.execute(db).await.map(drop)?) })
            }

            fn save(db: Self::Db<'_>, offsets: Offsets) -> HandlerFuture<'_> {
                let query = match columns(offsets) {
                    (parts, offsets) if parts.len() > 1 => $sqlx::query(SAVE_OFFSETS).bind(parts).bind(offsets),
                    (parts, offsets) => {
                        $sqlx::query(SAVE_OFFSET).bind(offsets.first().copied()).bind(parts.first().copied())
                    }
                };
                Box::pin(async move { Ok(query.execute(db).await.map(drop)?) })
            }

            sqlx_loop!();
        }
    };
}

sqlx_postgres!(sqlx);
sqlx_postgres!(sqlx08);

impl Statements for sqlx::MySqlPool {
    fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a> {
        const ADD_BATCH: &str = "UPDATE JSON_TABLE(?, '$[*]' COLUMNS (payee BIGINT PATH '$[0]', amount BIGINT PATH \
            '$[1]')) AS totals JOIN balances ON account = payee SET cents = cents + amount";
        Box::pin(async move {
            let query = match payments {
                [payment] => sqlx::query("UPDATE balances SET cents = cents + ? WHERE account = ?")
                    .bind(payment.cents)
                    .bind(payment.account),
                _ => sqlx::query(ADD_BATCH).bind(serde_json::to_string(&Vec::from_iter(totals(payments)))?),
            };
            Ok(query.execute(db).await.map(drop)?)
        })
    }

    fn save(db: Self::Db<'_>, offsets: Offsets) -> HandlerFuture<'_> {
        const SAVE_OFFSETS: &str = "UPDATE JSON_TABLE(?, '$[*]' COLUMNS (moved INT PATH '$[0]', moved_to BIGINT PATH \
            '$[1]')) AS moves JOIN offsets ON part = moved SET next_offset = moved_to";
        Box::pin(async move {
            let query = match Vec::from_iter(offsets)[..] {
                [(part, offset)] => {
                    sqlx::query("UPDATE offsets SET next_offset = ? WHERE part = ?").bind(offset).bind(part)
                }
                ref moves => sqlx::query(SAVE_OFFSETS).bind(serde_json::to_string(moves)?),
            };
            Ok(query.execute(db).await.map(drop)?)
        })
    }

    sqlx_loop!();
}

async fn add_with_deadpool(db: &impl deadpool_postgres::GenericClient, payments: &[Payment]) -> Result<(), BoxError> {
    if let [payment] = payments {
        db.execute(&db.prepare_cached(ADD).await?, &[&payment.cents, &payment.account]).await?;
    } else {
        let (accounts, amounts): (Vec<i64>, Vec<i64>) = totals(payments).into_iter().unzip();
        db.execute(&db.prepare_cached(ADD_BATCH).await?, &[&accounts, &amounts]).await?;
    }
    Ok(())
}

async fn save_with_deadpool(db: &impl deadpool_postgres::GenericClient, offsets: Offsets) -> Result<(), BoxError> {
    let (parts, offsets) = columns(offsets);
    if let ([part], [offset]) = (&parts[..], &offsets[..]) {
        db.execute(&db.prepare_cached(SAVE_OFFSET).await?, &[offset, part]).await?;
    } else {
        db.execute(&db.prepare_cached(SAVE_OFFSETS).await?, &[&parts, &offsets]).await?;
    }
    Ok(())
}

impl Statements for deadpool_postgres::Pool {
    fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a> {
        Box::pin(add_with_deadpool(db, payments))
    }

    fn save(db: Self::Db<'_>, offsets: Offsets) -> HandlerFuture<'_> {
        Box::pin(save_with_deadpool(db, offsets))
    }

    async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError> {
        let mut client = self.get().await?;
        let transaction = client.transaction().await?;
        let mut offsets = Offsets::new();
        for call in calls {
            let (payments, ends) = call?;
            add_with_deadpool(&transaction, &payments).await?;
            offsets.extend(ends);
        }
        save_with_deadpool(&transaction, offsets).await?;
        Ok(transaction.commit().await?)
    }
}

impl Statements for TokioPostgres {
    fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a> {
        Box::pin(async move {
            if let [payment] = payments {
                db.query_typed(ADD, &[(&payment.cents, Type::INT8), (&payment.account, Type::INT8)]).await?;
            } else {
                let (accounts, amounts): (Vec<i64>, Vec<i64>) = totals(payments).into_iter().unzip();
                db.query_typed(ADD_BATCH, &[(&accounts, Type::INT8_ARRAY), (&amounts, Type::INT8_ARRAY)]).await?;
            }
            Ok(())
        })
    }

    fn save(db: Self::Db<'_>, offsets: Offsets) -> HandlerFuture<'_> {
        Box::pin(async move {
            let (parts, offsets) = columns(offsets);
            if let ([part], [offset]) = (&parts[..], &offsets[..]) {
                db.query_typed(SAVE_OFFSET, &[(offset, Type::INT8), (part, Type::INT4)]).await?;
            } else {
                db.query_typed(SAVE_OFFSETS, &[(&parts, Type::INT4_ARRAY), (&offsets, Type::INT8_ARRAY)]).await?;
            }
            Ok(())
        })
    }

    async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError> {
        // This takes an idle connection without a request.
        let mut connection = self.acquire().await?;
        Self::lend(&mut connection).batch_execute("BEGIN").await?;
        let mut offsets = Offsets::new();
        for call in calls {
            let (payments, ends) = call?;
            Self::add(Self::lend(&mut connection), &payments).await?;
            offsets.extend(ends);
        }
        Self::save(Self::lend(&mut connection), offsets).await?;
        Ok(Self::lend(&mut connection).batch_execute("COMMIT").await?)
    }
}

fn columns(offsets: Offsets) -> (Vec<i32>, Vec<i64>) {
    offsets.into_iter().unzip()
}

/// The sum for each account. An UPDATE with a join changes a row only once.
fn totals(payments: &[Payment]) -> BTreeMap<i64, i64> {
    let mut totals = BTreeMap::new();
    for payment in payments {
        *totals.entry(payment.account).or_default() += payment.cents;
    }
    totals
}
