//! The statements that the job and the loop share, on each driver.

use std::collections::BTreeMap;

use deadpool_postgres::tokio_postgres::types::Type;
use ratified::{
    BoxError,
    sinks::sql::{Driver, HandlerFuture, TokioPostgres},
};

use crate::Payment;

const ADD: &str = "UPDATE balances SET cents = cents + $1 WHERE account = $2";
const ADD_BATCH: &str = "UPDATE balances SET cents = cents + amount \
    FROM unnest($1::int8[], $2::int8[]) AS totals (payee, amount) WHERE account = payee";
const SAVE_OFFSET: &str = "UPDATE offsets SET bytes = $1";

pub(crate) trait Statements: Driver {
    /// Uses the statement for a batch if there are several payments.
    fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a>;

    /// One transaction of the hand-written loop.
    async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError>;
}

/// The payments of one statement, and the offset after them.
pub(crate) type Call = Result<(Vec<Payment>, i64), BoxError>;

macro_rules! sqlx_loop {
    ($sqlx:ident, $save_offset:expr) => {
        async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError> {
            let mut transaction = self.begin().await?;
            let mut offset = 0;
            for call in calls {
                let (payments, end) = call?;
                Self::add(&mut transaction, &payments).await?;
                offset = end;
            }
            $sqlx::query($save_offset).bind(offset).execute(&mut *transaction).await?;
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

            sqlx_loop!($sqlx, SAVE_OFFSET);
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

    sqlx_loop!(sqlx, "UPDATE offsets SET bytes = ?");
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

impl Statements for deadpool_postgres::Pool {
    fn add<'a>(db: Self::Db<'a>, payments: &'a [Payment]) -> HandlerFuture<'a> {
        Box::pin(add_with_deadpool(db, payments))
    }

    async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError> {
        let mut client = self.get().await?;
        let transaction = client.transaction().await?;
        let mut offset = 0;
        for call in calls {
            let (payments, end) = call?;
            add_with_deadpool(&transaction, &payments).await?;
            offset = end;
        }
        transaction.execute(&transaction.prepare_cached(SAVE_OFFSET).await?, &[&offset]).await?;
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

    async fn by_hand(&self, calls: impl Iterator<Item = Call>) -> Result<(), BoxError> {
        // This takes an idle connection without a request.
        let mut connection = self.acquire().await?;
        Self::lend(&mut connection).batch_execute("BEGIN").await?;
        let mut offset = 0;
        for call in calls {
            let (payments, end) = call?;
            Self::add(Self::lend(&mut connection), &payments).await?;
            offset = end;
        }
        let db = Self::lend(&mut connection);
        db.query_typed(SAVE_OFFSET, &[(&offset, Type::INT8)]).await?;
        Ok(db.batch_execute("COMMIT").await?)
    }
}

/// The sum for each account. An UPDATE with a join changes a row only once.
fn totals(payments: &[Payment]) -> BTreeMap<i64, i64> {
    let mut totals = BTreeMap::new();
    for payment in payments {
        *totals.entry(payment.account).or_default() += payment.cents;
    }
    totals
}
