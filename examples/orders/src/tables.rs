//! The job's two PostgreSQL tables: `basket` for the sums of each basket, and `reject` for rejected rows.

use std::{fmt, str::FromStr, sync::Arc};

use ratified::{
    Cause,
    job::{Read, Source},
};

use ratified_postgres::{
    CopyRow, Database, PgRecord, PostgresError, PostgresSink, PostgresSinkBuilder, PostgresSource, Table,
    tokio_postgres::{Row, types::FromSqlOwned},
};
use thiserror::Error;

use super::{
    basket::{Basket, Reject},
    cents::{Amounts, Cents},
};

const BASKET: &str = "basket";
const REJECT: &str = "reject";
const BASKET_COLUMNS: [&str; 12] = [
    "basket_id",
    "household_id",
    "store_id",
    "week",
    "bought_at",
    "first_line",
    "items",
    "quantity",
    "sales_cents",
    "retail_disc_cents",
    "coupon_disc_cents",
    "coupon_match_disc_cents",
];
const REJECT_COLUMNS: [&str; 3] = ["line", "why", "row"];
/// The number of rows that are fetched at a time when the tables are read back.
const READ_ROWS: usize = 10_000;

/// A schema name: 1 to 32 characters of `a-z 0-9 _`, starting with a letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaName(String);

/// The text is not a valid [`SchemaName`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid schema name; use 1 to 32 characters of a-z 0-9 _, starting with a letter")]
pub struct NoSchemaName;

impl FromStr for SchemaName {
    type Err = NoSchemaName;

    fn from_str(text: &str) -> Result<Self, NoSchemaName> {
        let legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        let begins = text.bytes().next().is_some_and(|byte| byte.is_ascii_lowercase());
        if begins && text.len() <= 32 && text.bytes().all(legal) {
            Ok(Self(text.to_owned()))
        } else {
            Err(NoSchemaName)
        }
    }
}

impl fmt::Display for SchemaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A row of one of the two tables.
#[derive(Debug, Clone)]
pub enum TableRow {
    /// A row of the table `basket`.
    Basket(BasketRow),
    /// A row of the table `reject`.
    Reject(Reject),
}

/// A basket without its items, as the table `basket` stores it.
#[derive(Debug, Clone)]
pub struct BasketRow {
    /// The columns `basket_id`, `household_id`, `store_id` and `week`.
    head: [i64; 4],
    bought_at: String,
    /// The columns `first_line`, `items` and `quantity`.
    sums: [u64; 3],
    amounts: Amounts,
}

impl From<&Basket> for BasketRow {
    fn from(basket: &Basket) -> Self {
        let Basket { id, household_id, store_id, week, at, items, quantity, amounts } = basket;
        Self {
            head: [*id, i64::from(*household_id), i64::from(*store_id), i64::from(*week)],
            bought_at: at.format("%Y-%m-%d %H:%M:%S%.f").to_string(),
            sums: [basket.first_line(), items.len() as u64, *quantity],
            amounts: *amounts,
        }
    }
}

impl PgRecord for TableRow {
    fn table(&self) -> usize {
        match self {
            Self::Basket(_) => 0,
            Self::Reject(_) => 1,
        }
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        match self {
            Self::Basket(basket) => {
                for value in basket.head {
                    row.value(value);
                }
                row.text(&basket.bought_at);
                for value in basket.sums {
                    row.value(value);
                }
                for cents in basket.amounts.to_cents() {
                    row.value(cents);
                }
            }
            Self::Reject(reject) => {
                row.value(reject.line).text(&reject.why).text(&reject.text);
            }
        }
        Ok(())
    }
}

/// The stored sums of one basket, or of all baskets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sums {
    /// The basket's id. In the sums of all baskets, it is the number of baskets.
    pub basket: i64,
    /// The number of items.
    pub items: i64,
    /// The sums of the items' amounts.
    pub amounts: Amounts,
}

/// The two tables in a schema of a database.
#[derive(Debug, Clone)]
pub struct Tables {
    database: Database,
    schema: SchemaName,
}

impl Tables {
    /// Refers to the tables in `schema`, without connecting.
    pub fn new(database: Database, schema: SchemaName) -> Self {
        Self { database, schema }
    }

    /// Creates the schema and the tables if they are missing.
    ///
    /// The tables deliberately have no unique key on the basket id. Only the exactly-once commits prevent duplicates.
    ///
    /// # Errors
    /// A database error.
    pub async fn make(&self) -> Result<(), Cause> {
        let schema = &self.schema;
        let sums: Vec<_> = BASKET_COLUMNS.iter().skip(5).map(|column| format!("{column} bigint NOT NULL")).collect();
        let sums = sums.join(", ");
        let id = "seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY";
        self.database
            .run(&format!(
                "DO $$ BEGIN IF to_regclass('{schema}.{BASKET}') IS NULL THEN CREATE SCHEMA IF NOT EXISTS {schema}; \
                 CREATE TABLE {schema}.{BASKET} ({id}, basket_id bigint NOT NULL, household_id bigint NOT NULL, \
                 store_id bigint NOT NULL, week smallint NOT NULL, bought_at timestamp NOT NULL, {sums}); \
                 CREATE TABLE {schema}.{REJECT} ({id}, line bigint NOT NULL, why text NOT NULL, row text NOT NULL); \
                 END IF; END $$"
            ))
            .await
    }

    /// Returns a builder for the sink that writes to both tables.
    ///
    /// # Errors
    /// A table or column name is invalid, which cannot happen with these names.
    pub fn sink(&self) -> Result<PostgresSinkBuilder<TableRow>, PostgresError> {
        let schema = self.schema.to_string();
        let baskets = Table::new(BASKET, BASKET_COLUMNS)?.in_schema(&schema)?;
        let rejects = Table::new(REJECT, REJECT_COLUMNS)?.in_schema(&schema)?;
        // Name the sink after the schema, so that two jobs in one database do not conflict.
        let name: String = schema.chars().take(24).collect();
        Ok(PostgresSink::builder(self.database.clone(), [baskets, rejects]).name(&name))
    }

    /// Returns the sums of all baskets.
    ///
    /// # Errors
    /// A database error.
    pub async fn sums(&self) -> Result<Sums, Cause> {
        let sum = |column: &str| format!("coalesce(sum({column}), 0)::bigint AS {column}");
        let sums: Vec<_> = BASKET_COLUMNS.iter().skip(6).map(|column| sum(column)).collect();
        let query =
            format!("SELECT 1 AS seq, count(*) AS basket_id, {} FROM {}.{BASKET}", sums.join(", "), self.schema);
        let mut all = Sums::default();
        self.read(&query, read_sums, |sums| all = sums).await?;
        Ok(all)
    }

    /// Calls `each` for every stored basket, including any duplicates.
    ///
    /// # Errors
    /// A database error.
    pub async fn each_basket(&self, each: impl FnMut(Sums)) -> Result<(), Cause> {
        self.read(&format!("SELECT * FROM {}.{BASKET}", self.schema), read_sums, each).await
    }

    /// Calls `each` with the line number and the reason of every rejected row, including any duplicates.
    ///
    /// # Errors
    /// A database error.
    pub async fn each_reject(&self, each: impl FnMut((i64, String))) -> Result<(), Cause> {
        let read = |row: &Row| Ok((column(row, "line")?, column(row, "why")?));
        self.read(&format!("SELECT * FROM {}.{REJECT}", self.schema), read, each).await
    }

    async fn read<R: Send + 'static>(
        &self,
        query: &str,
        decode: impl Fn(&Row) -> Result<R, Cause> + Send + Sync + 'static,
        mut each: impl FnMut(R),
    ) -> Result<(), Cause> {
        let decode = Arc::new(decode);
        let source = PostgresSource::new(self.database.clone(), query, "seq", move |row| decode(row));
        let mut source = source.map_err(Cause::new)?;
        source.seek(None).await?;
        while let Read::Records(rows) = source.read(READ_ROWS).await? {
            rows.into_iter().for_each(&mut each);
        }
        Ok(())
    }
}

fn read_sums(row: &Row) -> Result<Sums, Cause> {
    let cents = |name: &str| column(row, name).map(Cents::new);
    let amounts = Amounts {
        sales: cents("sales_cents")?,
        retail_disc: cents("retail_disc_cents")?,
        coupon_disc: cents("coupon_disc_cents")?,
        coupon_match_disc: cents("coupon_match_disc_cents")?,
    };
    Ok(Sums { basket: column(row, "basket_id")?, items: column(row, "items")?, amounts })
}

fn column<T: FromSqlOwned>(row: &Row, name: &str) -> Result<T, Cause> {
    row.try_get(name).map_err(Cause::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_name_allows_only_lowercase_letters_digits_and_underscores() {
        let longest = "s".repeat(32);
        for good in ["o", "orders", "pass_1", longest.as_str()] {
            assert_eq!(good.parse::<SchemaName>().unwrap().to_string(), good);
        }
        for wrong in ["", "1st", "_x", "Orders", "a b", "a'b", "a\"b", "a.b", "ä", &"s".repeat(33)] {
            assert_eq!(wrong.parse::<SchemaName>(), Err(NoSchemaName), "{wrong:?}");
        }
    }
}
