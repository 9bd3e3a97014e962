//! Reads both destinations back, and checks that they hold exactly the data that the job has committed.

use ratified::Cause;
use thiserror::Error;

use crate::{
    basket::Tally,
    cents::Amounts,
    lake::{Lake, LakeError},
    tables::Tables,
};

/// Why the destinations cannot be read, or do not match the committed totals.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum VisibleError {
    /// Reading the tables failed.
    #[error("PostgreSQL: {0}")]
    Tables(Cause),
    /// Reading the object store failed.
    #[error(transparent)]
    Lake(#[from] LakeError),
    /// A total differs from the committed one, so data was added or removed outside the job.
    #[error(
        "{committed} {what} were committed, and {visible} are there; to start over, drop the schema and remove --store \
         and --data-dir"
    )]
    Tampered {
        /// The name of the total.
        what: &'static str,
        /// The committed total.
        committed: i64,
        /// The total in the destination.
        visible: i64,
    },
}

/// The totals that a reader sees in the two destinations.
#[derive(Debug, Clone, Copy, Default)]
pub struct Visible {
    /// The number of baskets in PostgreSQL.
    pub baskets: u64,
    /// The sum of the baskets' item counts in PostgreSQL.
    pub items: u64,
    /// The number of items in the object store.
    pub stored_items: u64,
    /// The sums of the baskets in PostgreSQL.
    pub amounts: Amounts,
    /// The sums of the items in the object store.
    pub stored_amounts: Amounts,
    /// The number of rejected rows in PostgreSQL.
    pub rejects: u64,
}

impl Visible {
    /// Reads both destinations, and computes their totals.
    ///
    /// # Errors
    /// See [`VisibleError`].
    pub async fn of(tables: &Tables, lake: &Lake) -> Result<Self, VisibleError> {
        let sums = tables.sums().await.map_err(VisibleError::Tables)?;
        let count = |count: i64| u64::try_from(count).unwrap_or(0);
        let mut visible =
            Self { baskets: count(sums.basket), items: count(sums.items), amounts: sums.amounts, ..Self::default() };
        tables.each_reject(|_| visible.rejects += 1).await.map_err(VisibleError::Tables)?;
        let mut total = Some(Amounts::default());
        lake.each_item(|item| {
            visible.stored_items += 1;
            total = total.and_then(|total| total.plus(&item.amounts));
        })
        .await?;
        visible.stored_amounts = total.unwrap_or_default();
        Ok(visible)
    }

    /// Checks that the totals of both destinations equal the committed `tally`, to the cent.
    ///
    /// # Errors
    /// [`VisibleError::Tampered`].
    pub fn check(&self, tally: &Tally) -> Result<(), VisibleError> {
        let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let counts = [
            ("baskets", tally.baskets, self.baskets),
            ("items of the baskets in PostgreSQL", tally.items, self.items),
            ("items in the store", tally.items, self.stored_items),
            ("rejected rows", tally.rejects, self.rejects),
        ];
        let counts = counts.map(|(what, committed, visible)| (what, signed(committed), signed(visible)));
        let [in_tables, in_store] =
            [("cents in PostgreSQL", self.amounts), ("cents in the store", self.stored_amounts)].map(
                |(what, visible)| {
                    let pairs = tally.amounts.to_cents().into_iter().zip(visible.to_cents());
                    pairs.map(move |(committed, visible)| (what, committed, visible))
                },
            );
        for (what, committed, visible) in counts.into_iter().chain(in_tables).chain(in_store) {
            if committed != visible {
                return Err(VisibleError::Tampered { what, committed, visible });
            }
        }
        Ok(())
    }
}
