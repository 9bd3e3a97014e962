//! Verifies the example: compares the stored orders with the messages that the consumer has received.

use std::fmt;

use ratified_postgres::tokio_postgres::Client;

use crate::Error;

/// The result of comparing the orders with the delivered messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Orders in the database.
    pub orders: i64,
    /// Messages delivered.
    pub deliveries: i64,
    /// Orders without a message.
    pub lost: i64,
    /// Duplicate deliveries.
    pub duplicated: i64,
    /// Messages without an order, or with a different amount than their order.
    pub phantom: i64,
}

impl Comparison {
    /// Returns whether the orders and the messages match one to one.
    pub const fn is_exact(&self) -> bool {
        self.lost == 0 && self.duplicated == 0 && self.phantom == 0 && self.orders == self.deliveries
    }

    /// Adds the counts of two comparisons.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            orders: self.orders + other.orders,
            deliveries: self.deliveries + other.deliveries,
            lost: self.lost + other.lost,
            duplicated: self.duplicated + other.duplicated,
            phantom: self.phantom + other.phantom,
        }
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { orders, deliveries, lost, duplicated, phantom } = self;
        let lines = [
            ("orders", orders),
            ("messages", deliveries),
            ("lost", lost),
            ("duplicated", duplicated),
            ("phantom", phantom),
        ];
        lines.into_iter().try_for_each(|(name, count)| writeln!(f, "{name:<26}{count:>14}"))
    }
}

/// Compares all orders with all delivered messages.
///
/// # Errors
/// A database error.
pub async fn compare(client: &Client) -> Result<Comparison, Error> {
    let query = "WITH came AS (SELECT number, cents, count(*) AS times FROM delivery GROUP BY number, cents)
        SELECT (SELECT count(*) FROM purchase), (SELECT count(*) FROM delivery),
            (SELECT count(*) FROM purchase p WHERE NOT EXISTS (SELECT FROM came WHERE came.number = p.number)),
            (SELECT coalesce(sum(times - 1), 0)::bigint FROM came),
            (SELECT count(*) FROM came WHERE NOT EXISTS
                (SELECT FROM purchase p WHERE p.number = came.number AND p.cents = came.cents))";
    let row = client.query_one(query, &[]).await?;
    Ok(Comparison {
        orders: row.try_get(0)?,
        deliveries: row.try_get(1)?,
        lost: row.try_get(2)?,
        duplicated: row.try_get(3)?,
        phantom: row.try_get(4)?,
    })
}
