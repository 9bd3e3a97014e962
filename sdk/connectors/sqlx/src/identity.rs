//! Decides whether a job's marker in some control tables was written for the sink's table. No I/O.
//!
//! A marker has the program's spelling of the table. In PostgreSQL, a token row also has the table's id, which survives
//! a move to another schema. Without a valid id, an unqualified spelling means the schema of the control tables.
//! A *token* changes if its table is recreated. The marker's `target_id` is the token at the last direct commit.

use ratified_runtime::{TxnId, spi::MarkerSummary};

const DAY_MILLIS: u128 = 86_400_000;

/// A table's name as a program spells it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) schema: Option<String>,
    pub(crate) table: String,
}

impl Name {
    /// `quote` is the dialect's. PostgreSQL folds unquoted letters to lower case, and ignores unquoted spaces.
    pub(crate) fn parse(spelling: &str, quote: char) -> Self {
        let mut name = Self { schema: None, table: String::new() };
        let mut is_quoted = false;
        let mut chars = spelling.chars().peekable();
        while let Some(next) = chars.next() {
            match next {
                _ if next == quote && is_quoted && chars.next_if_eq(&quote).is_some() => name.table.push(quote),
                _ if next == quote => is_quoted = !is_quoted,
                '.' if !is_quoted => name.schema = Some(std::mem::take(&mut name.table)),
                _ if is_quoted || quote != '"' => name.table.push(next),
                ' ' => {}
                _ => name.table.push(next.to_ascii_lowercase()),
            }
        }
        name
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) schema: String,
    pub(crate) name: String,
    /// Empty in MySQL.
    pub(crate) id: String,
}

/// The value of a row `table/SPELLING` or `table@SCHEMA/SPELLING`.
#[derive(Debug)]
pub(crate) struct Token<'a> {
    pub(crate) table_id: &'a str,
    /// That of the marker table. A dump and restore changes all ids, and `table_id` then means nothing.
    pub(crate) control_id: &'a str,
    pub(crate) token: &'a str,
}

impl<'a> Token<'a> {
    pub(crate) fn parse(value: &'a str) -> Option<Self> {
        let mut fields = value.split(' ');
        Some(Self { table_id: fields.next()?, control_id: fields.next()?, token: fields.next()? })
    }
}

/// The spelling and the token of each row.
pub(crate) fn tokens_in(rows: &[(String, String)]) -> impl Iterator<Item = (&str, Token<'_>)> {
    rows.iter().filter_map(|(name, value)| Some((name.split_once('/')?.1, Token::parse(value)?)))
}

/// What one marker table has about a job.
#[derive(Debug)]
pub(crate) struct Recorded {
    pub(crate) control: Table, // The marker table itself.
    pub(crate) marker: MarkerSummary,
    /// The names and values of its token rows.
    pub(crate) tokens: Vec<(String, String)>,
}

/// The table for which a marker was written. Later variants take precedence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relation {
    Unrelated,
    /// A table that no longer exists under its name. It may have become the sink's.
    Gone,
    /// By its id, a table of the same name in another schema.
    Namesake {
        spelling: String,
    },
    Same {
        spelling: Option<String>,
    },
}

impl Recorded {
    /// `namesakes` are all tables with the name of `own`, which is among them.
    pub(crate) fn relation(&self, own: &Table, namesakes: &[Table], quote: char) -> Relation {
        let mut spellings: Vec<_> = self.marker.targets.iter().map(String::as_str).collect();
        if spellings.is_empty() {
            // A job with a coordinator records no targets.
            spellings.extend(
                tokens_in(&self.tokens).filter(|(_, token)| self.is_current(token)).map(|(spelling, _)| spelling),
            );
        }
        match spellings.into_iter().map(|spelling| self.relation_of(spelling, own, namesakes, quote)).max() {
            Some(relation) => relation,
            None if self.control.schema == own.schema => Relation::Same { spelling: None },
            None => Relation::Unrelated,
        }
    }

    fn relation_of(&self, spelling: &str, own: &Table, namesakes: &[Table], quote: char) -> Relation {
        // MySQL may store all names in lower case.
        let names =
            |spelled: &str, stored: &str| spelled == stored || (own.id.is_empty() && spelled.to_lowercase() == stored);
        let name = Name::parse(spelling, quote);
        let recorded_id = self.table_id(spelling);
        if !names(&name.table, &own.name) {
            let is_renamed = recorded_id == Some(own.id.as_str());
            return if is_renamed { Relation::Gone } else { Relation::Unrelated };
        }
        let by_id = namesakes.iter().find(|table| Some(table.id.as_str()) == recorded_id);
        let schema = name.schema.as_ref().unwrap_or(&self.control.schema);
        let by_name = namesakes.iter().filter(|table| names(schema, &table.schema));
        let by_name = by_name.max_by_key(|table| table.schema == *schema);
        match by_id.or(by_name) {
            Some(table) if table == own => Relation::Same { spelling: Some(spelling.to_owned()) },
            Some(_) if by_id.is_some() => Relation::Namesake { spelling: spelling.to_owned() },
            Some(_) => Relation::Unrelated,
            None => Relation::Gone,
        }
    }

    /// The id of the table that the job last wrote, or empty if that was replaced. `None` if no valid id is recorded,
    /// as in MySQL or after a restore.
    pub(crate) fn written_id(&self) -> Option<&str> {
        self.marker.target_id.as_ref().filter(|_| !self.control.id.is_empty())?;
        match tokens_in(&self.tokens).find(|(_, token)| self.is_current(token)) {
            Some((_, token)) => (token.control_id == self.control.id).then_some(token.table_id),
            None => Some(""),
        }
    }

    /// The token row and the spelling under which a job wrote this table before it was renamed.
    pub(crate) fn former_name(&self, own: &Table, quote: char) -> Option<(&str, &str)> {
        self.tokens.iter().find_map(|(row, value)| {
            let (_, spelling) = row.split_once('/')?;
            let token = Token::parse(value)?;
            let is_own = token.table_id == own.id && token.control_id == self.control.id;
            (is_own && Name::parse(spelling, quote).table != own.name).then_some((row.as_str(), spelling))
        })
    }

    /// Whether this may be a rebuild of the live job: neither its backup, nor a job that ended long before its commits.
    pub(crate) fn ran_beside(&self, live: &Self) -> bool {
        // An id begins with its time, in 48 bits.
        let millis = |txn: &TxnId| u128::from_be_bytes(*txn.as_bytes()) >> 80;
        let Some((last, oldest)) = self.marker.commits.last().zip(live.marker.commits.first()) else { return false };
        let margin = if live.marker.has_earlier_commits { DAY_MILLIS } else { 0 };
        self.marker.id != live.marker.id && millis(last) + margin > millis(oldest)
    }

    /// Before the job's first output, only a spelling with a single row identifies a table.
    fn table_id(&self, spelling: &str) -> Option<&str> {
        let rows: Vec<_> =
            tokens_in(&self.tokens).filter(|(other, _)| *other == spelling).map(|(_, token)| token).collect();
        let row = rows.iter().find(|token| self.is_current(token) || rows.len() == 1)?;
        (row.control_id == self.control.id).then_some(row.table_id)
    }

    fn is_current(&self, token: &Token<'_>) -> bool {
        self.marker.target_id.as_deref() == Some(token.token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_split_and_folded_as_the_server_does() {
        for (spelling, quote, schema, table) in [
            ("Ledger", '"', None, "ledger"),
            (r#"shop . Books."A.""b""#, '"', Some("books"), r#"A."b"#),
            ("Shop.my Ledger", '`', Some("Shop"), "my Ledger"),
            ("`a.b`.`c``d`", '`', Some("a.b"), "c`d"),
        ] {
            assert_eq!(
                Name::parse(spelling, quote),
                Name { schema: schema.map(str::to_owned), table: table.to_owned() }
            );
        }
    }

    #[test]
    fn an_id_decides_unless_a_restore_has_changed_all_ids() {
        let table = |schema: &str, id: &str| Table { schema: schema.into(), name: "ledger".into(), id: id.into() };
        let relation = |token: &str, namesakes: &[Table]| {
            let mut marker = MarkerSummary::default();
            marker.targets.push("ledger".to_owned());
            let tokens = vec![("table/ledger".to_owned(), token.to_owned())];
            Recorded { control: table("a", "9"), marker, tokens }.relation(&namesakes[0], namesakes, '"')
        };
        let both = [table("b", "2"), table("a", "1")];
        assert_eq!(relation("2 9 t", &both), Relation::Same { spelling: Some("ledger".to_owned()) });
        assert_eq!(relation("1 9 t", &both), Relation::Namesake { spelling: "ledger".to_owned() });
        assert_eq!(relation("2 8 t", &both), Relation::Unrelated);
        assert_eq!(relation("2 8 t", &both[..1]), Relation::Gone);
    }
}
