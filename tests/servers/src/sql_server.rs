//! PostgreSQL or MariaDB, for tests that run on both.

use crate::{MariaDb, Postgres};

/// Each test case has a schema of its own, which MariaDB calls a database.
#[derive(Debug)]
pub enum SqlServer {
    /// Read with psql.
    Postgres(Postgres),
    /// Read with its command-line client.
    MariaDb(MariaDb),
}

impl SqlServer {
    /// Starts PostgreSQL.
    pub fn postgres() -> Self {
        Self::Postgres(Postgres::start())
    }

    /// Starts MariaDB.
    pub fn mariadb() -> Self {
        Self::MariaDb(MariaDb::start())
    }

    /// A URL for sqlx, in which a schema's name must replace `SCHEMA`.
    pub fn url_template(&self) -> String {
        match self {
            Self::Postgres(server) => format!("{}&options=-csearch_path%3DSCHEMA", server.url()),
            Self::MariaDb(server) => server.url("SCHEMA"),
        }
    }

    /// Where it listens.
    pub fn address(&self) -> std::net::SocketAddr {
        match self {
            Self::Postgres(server) => server.address(),
            Self::MariaDb(server) => server.address(),
        }
    }

    /// The URL of a schema.
    pub fn url(&self, schema: &str) -> String {
        self.url_template().replace("SCHEMA", schema)
    }

    /// Creates a schema, and runs statements in it.
    ///
    /// # Panics
    /// When a statement fails.
    pub fn create(&self, schema: &str, statements: &str) {
        self.sql("information_schema", &format!("CREATE SCHEMA {schema}"));
        self.sql(schema, statements);
    }

    /// Runs statements in a schema, and returns their rows with `|` between the columns.
    ///
    /// # Panics
    /// When a statement fails.
    pub fn sql(&self, schema: &str, statements: &str) -> String {
        match self {
            Self::Postgres(server) => server.sql(&format!("SET search_path = {schema}; {statements}")),
            Self::MariaDb(server) => server.try_sql(&format!("USE {schema}; {statements}")).unwrap(),
        }
    }

    /// Kills the server, calls `meanwhile`, and starts it again.
    pub fn crash(&mut self, meanwhile: impl FnOnce()) {
        match self {
            Self::Postgres(server) => server.kill(),
            Self::MariaDb(server) => server.kill(),
        }
        meanwhile();
        match self {
            Self::Postgres(server) => server.start_again(),
            Self::MariaDb(server) => server.start_again(),
        }
    }
}
