//! Lets a job notice that its table was dropped and recreated, so that its position no longer describes the rows.
//!
//! The *token* is a random id that the job stores with its position. A row of the marker table holds it, beside the
//! server's ids of the table and of the marker table. If only the table's id has changed, the table gets a new token.

use std::sync::PoisonError;

use ratified_runtime::SinkError;
use uuid::Uuid;

use crate::{
    Driver,
    control::Control,
    home::Home,
    identity::{Token, tokens_in},
    statements::{Statements as _, text},
};

impl<D: Driver> Control<D> {
    /// Whether the token was stored for another spelling than the program's.
    pub(crate) async fn is_token_of_other_table(&self, token: &str) -> Result<bool, SinkError> {
        let own = [self.table.as_str(), &self.home().await?.spelling];
        let rows = self.token_rows(&self.tables().await?.schema).await?;
        Ok(tokens_in(&rows).any(|(spelling, stored)| stored.token == token && !own.contains(&spelling)))
    }

    /// A condition that holds while the table has this token. `None` if this process has not read that token.
    pub(crate) fn token_condition(&self, token: Option<&str>) -> Option<String> {
        match (&*self.token.lock().unwrap_or_else(PoisonError::into_inner), token) {
            (Some((known, condition)), Some(token)) if known == token => Some(condition.clone()),
            // The sink has no tokens.
            (None, None) => Some("1 = 1".to_owned()),
            _ => None,
        }
    }

    /// A token that changes if the table is recreated without the control tables. A dump and restore recreates both.
    pub(crate) async fn table_token(&self) -> Result<Option<String>, SinkError> {
        self.checked_table().await?;
        let markers = &self.tables().await?.markers;
        // In MySQL, only the job's output has a token. Any other sink would pay a request for each transaction.
        if !D::Dialect::HAS_STABLE_IDS && !self.is_output() {
            return Ok(None);
        }
        let table_id_sql = D::Dialect::table_id(&self.table);
        let control_id_sql = D::Dialect::table_id(markers);
        let Home { spelling, table_schema, .. } = self.home().await?;
        let plain = format!("table/{spelling}");
        let scoped = format!("table@{table_schema}/{spelling}");
        let query = format!(
            "SELECT {table_id_sql}, {control_id_sql}; SELECT name, {} FROM {markers} WHERE name IN ({}, {})",
            D::Dialect::TEXT_VALUE,
            text::<D::Dialect>(&plain),
            text::<D::Dialect>(&scoped)
        );
        loop {
            let found = self.run(&query).await?.rows();
            let [[table_id, control_id], rows @ ..] = found.as_slice() else { return Ok(None) };
            let stored = |name: &str| rows.iter().find(|[other, _]| other == name).map(|[_, value]| value.as_str());
            let valid = |name: &str| stored(name).and_then(Token::parse).filter(|old| old.control_id == control_id);
            let current = [valid(&plain), valid(&scoped)].into_iter().flatten().find(|old| old.table_id == table_id);
            if let Some(current) = current {
                let mut condition = format!("{table_id_sql} = '{table_id}'");
                if D::Dialect::HAS_STABLE_IDS {
                    condition += &format!(" AND {control_id_sql} = '{control_id}'");
                }
                *self.token.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some((current.token.to_owned(), condition));
                return Ok(Some(current.token.to_owned()));
            }
            // Tenants that share control tables spell their tables alike. The first one keeps the plain row.
            let namesakes = self.catalog(&D::Dialect::namesakes(&self.table)).await?;
            let is_taken = valid(&plain).is_some_and(|old| namesakes.iter().any(|other| other.id == old.table_id));
            let name = if is_taken || stored(&scoped).is_some() { &scoped } else { &plain };
            // The token survives a restore, which changes the control table's id too. In MySQL it also survives a new
            // id of a table with rows, which ALTER TABLE causes. The next round reads what won the write.
            let token = match stored(name).and_then(Token::parse) {
                Some(restored) if restored.control_id != control_id => restored.token.to_owned(),
                Some(altered) if !D::Dialect::HAS_STABLE_IDS && !self.is_known_empty().await? => {
                    altered.token.to_owned()
                }
                _ => Uuid::new_v4().to_string(),
            };
            self.run(&self.change(name, stored(name), &format!("{table_id} {control_id} {token}")).await?).await?;
        }
    }
}
