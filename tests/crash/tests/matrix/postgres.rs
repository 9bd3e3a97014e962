//! The PostgreSQL sink and the mirror, read with psql.

use ratified_crash::{
    Sabotage,
    job::{Api, Connector, JobSpec, LETTERS, OUT, PostgresMode, Row},
    plan::Fault,
};
use ratified_servers::{
    Postgres,
    postgres::{Pooler, SUPERUSER},
    tally,
};

use crate::{
    case::{Checked, Destination, Harness, POOLER_SETTINGS, backup, has_pooler},
    changes::{Steps, copy_dir, is_campaign},
    wrong_copies::{WrongCopy, aliased, connected},
};

/// SIGKILL loses nothing that the kernel has, so syncing would only cost time.
pub(crate) const NO_FSYNC: (&str, &str) = ("fsync", "off");

/// Makes the output tables keyed. A trigger logs every upsert, since a repeated one leaves no trace in the table.
const KEYED: &str = "
    CREATE TABLE upserts (n bigint, value float8);
    CREATE FUNCTION log_upsert() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
        AS 'BEGIN INSERT INTO upserts VALUES (NEW.n, NEW.value); RETURN NULL; END';
    ALTER TABLE out_even ADD PRIMARY KEY (key);
    ALTER TABLE out_odd ADD PRIMARY KEY (key);
    CREATE TRIGGER log AFTER INSERT OR UPDATE ON out_even FOR EACH ROW EXECUTE FUNCTION log_upsert();
    CREATE TRIGGER log AFTER INSERT OR UPDATE ON out_odd FOR EACH ROW EXECUTE FUNCTION log_upsert();";

pub(crate) struct Tables {
    pub(crate) server: Postgres,
    mode: PostgresMode,
    pooler: Option<Pooler>,
    clone: Option<Postgres>,
}

impl Tables {
    pub(crate) fn start(mode: PostgresMode) -> Self {
        let can_prepare = if is_direct(mode) { "0" } else { "100" };
        let server = Postgres::start_with(&[NO_FSYNC, ("max_prepared_transactions", can_prepare)]);
        let can_pool = is_direct(mode) || mode == PostgresMode::Ledger;
        let pooler = (can_pool && has_pooler()).then(|| server.pooler(POOLER_SETTINGS));
        Self { server, mode, pooler, clone: None }
    }

    /// The URL for jobs.
    fn url(&self) -> String {
        self.pooler.as_ref().map_or_else(|| self.server.url(), Pooler::url)
    }

    fn is_keyed(&self) -> bool {
        matches!(self.mode, PostgresMode::Keyed | PostgresMode::DirectKeyed)
    }

    fn rows(&self, job: &JobSpec, query: &str) -> Vec<Row> {
        let text = in_schema(&self.server, job, query);
        let columns = text.lines().map(|line| line.split_once('|').unwrap());
        columns.map(|(n, value)| Row { n: n.parse().unwrap(), value: value.parse().unwrap() }).collect()
    }
}

fn is_direct(mode: PostgresMode) -> bool {
    matches!(mode, PostgresMode::Direct | PostgresMode::DirectKeyed)
}

pub(crate) fn in_schema(server: &Postgres, job: &JobSpec, statements: &str) -> String {
    server.sql(&format!("SET search_path = {}; {statements}", job.name))
}

impl Destination for Tables {
    fn connector(&self) -> Connector {
        Connector::Postgres(self.url(), self.mode)
    }

    fn steps(&self) -> &[&str] {
        match self.mode {
            mode if is_direct(mode) => &[],
            PostgresMode::Ledger => {
                &["out.Begin", "out.Copy", "out.Prepare", "out.Prepared", "out.Commit", "out.Moved"]
            }
            _ => &["out.Begin", "out.Copy", "out.Prepare", "out.Prepared", "out.Commit", "out.Committed"],
        }
    }

    fn decides(&self) -> bool {
        is_direct(self.mode)
    }

    fn joins_letters(&self) -> bool {
        is_direct(self.mode)
    }

    fn create(&self, job: &JobSpec) {
        let columns =
            "seq bigint GENERATED ALWAYS AS IDENTITY, key bigint, n bigint, value float8 CHECK (value <> 'NaN')";
        let tables = ["out_even", "out_odd", "letters_even", "letters_odd"];
        let tables = tables.map(|table| format!("CREATE TABLE {table} ({columns});")).concat();
        let keyed = if self.is_keyed() { KEYED } else { "" };
        in_schema(&self.server, job, &format!("CREATE SCHEMA {}; {tables} {keyed}", job.name));
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        let both = format!("SELECT n, value FROM (TABLE {part}_even UNION ALL TABLE {part}_odd) AS rows");
        if !self.is_keyed() || part != OUT {
            return self.rows(job, &format!("{both} ORDER BY seq"));
        }
        let newest = "SELECT * FROM upserts WHERE n IN (SELECT max(n) FROM upserts GROUP BY n % 20) ORDER BY n";
        assert_eq!(self.rows(job, &format!("{both} ORDER BY n")), self.rows(job, newest), "a key has an old row");
        self.rows(job, "TABLE upserts ORDER BY n")
    }

    fn leftovers(&self, job: &JobSpec) -> Vec<String> {
        let all = self
            .server
            .sql("SELECT gid FROM pg_prepared_xacts; SELECT client, txn_id FROM ratified.staged WHERE id > 0");
        all.lines().filter(|line| line.contains(&job.name)).map(str::to_owned).collect()
    }

    fn discard_staged(&self, job: &JobSpec) {
        for gid in self.server.sql("SELECT gid FROM pg_prepared_xacts").lines().filter(|gid| gid.contains(&job.name)) {
            self.server.sql(&format!("ROLLBACK PREPARED '{gid}'"));
        }
        self.server.sql(&format!("DELETE FROM ratified.staged WHERE id > 0 AND client LIKE '{}%'", job.name));
    }

    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        let clone = self.clone.insert(self.server.standby());
        clone.fall_behind(&self.server);
        clone.sql("SELECT pg_promote()");
        let role = format!("{}_reader", job.name);
        self.server.sql(&format!("CREATE ROLE {role} LOGIN IN ROLE pg_read_all_data"));
        let reader = self.server.url().replacen(SUPERUSER, &role, 1);
        vec![
            ("a clone", connected(job, "clone", Connector::Postgres(clone.url(), self.mode))),
            ("missing tables", aliased(job, "missing")),
            ("a read-only login", connected(job, "reader", Connector::Postgres(reader, self.mode))),
        ]
    }

    fn fences_writers(&self) -> bool {
        true
    }

    fn back_up(&mut self, job: &JobSpec) {
        let data = self.server.dir().join("data");
        self.crash(&mut || copy_dir(&data, &backup(job)));
    }

    fn restore(&mut self, job: &JobSpec) {
        let data = self.server.dir().join("data");
        self.crash(&mut || copy_dir(&backup(job), &data));
    }

    /// The control tables stay.
    fn recreate(&mut self, job: &JobSpec) {
        self.server.sql(&format!("SET lock_timeout = '20s'; DROP SCHEMA {} CASCADE", job.name));
        self.create(job);
    }

    fn crash(&mut self, meanwhile: &mut dyn FnMut()) {
        self.server.kill();
        tally::fault("SIGKILL PostgreSQL");
        meanwhile();
        self.server.start_again();
    }
}

/// One test of each kind per staging.
macro_rules! appends {
    ($($module:ident: $mode:ident),*) => {$(
        mod $module {
            #[test]
            fn slow_a_named_job_survives_kills_everywhere() -> super::Checked {
                super::Harness::new(super::Tables::start(super::PostgresMode::$mode)).kill_everywhere(super::Api::Named)
            }

            #[test]
            fn slow_a_job_survives_changes() -> super::Checked {
                super::Harness::new(super::Tables::start(super::PostgresMode::$mode)).survives_changes()
            }

            #[test]
            fn slow_jobs_survive_kills_of_the_server() -> super::Checked {
                super::kill_the_server(super::PostgresMode::$mode)
            }

            #[test]
            fn slow_a_job_that_wakes_up_after_its_successor_stages_nothing() -> super::Checked {
                super::wake_zombies(super::PostgresMode::$mode)
            }
        }
    )*};
}

appends!(prepared: Prepared, ledger: Ledger);

#[test]
fn the_other_apis_survive_kills_with_prepared_transactions() -> Checked {
    kill_other_apis(PostgresMode::Prepared)
}

#[test]
fn slow_the_other_apis_survive_kills_with_the_ledger() -> Checked {
    kill_other_apis(PostgresMode::Ledger)
}

fn kill_other_apis(mode: PostgresMode) -> Checked {
    let mut harness = Harness::new(Tables::start(mode));
    harness.kill_each(&[Api::Engine, Api::Half])?;
    if is_campaign() {
        harness.kill_composite()?;
    }
    harness.catches_broken_sinks();
    Ok(())
}

/// Outside a campaign, each staging gets one of the two APIs.
fn apis(mode: PostgresMode) -> &'static [Api] {
    match mode {
        _ if is_campaign() => &[Api::Named, Api::Engine],
        PostgresMode::Prepared => &[Api::Named],
        _ => &[Api::Engine],
    }
}

fn kill_the_server(mode: PostgresMode) -> Checked {
    let mut harness = Harness::new(Tables::start(mode));
    let faults = [Fault::KillJob, Fault::KillServer(0), Fault::KillJobAndServer(0)];
    for (api, seed) in apis(mode).iter().zip([500, 600]) {
        let mut case = harness.case(*api);
        case.inject_at("recovery:out.Fence", 1, Fault::KillServer(0))?;
        case.strike_at_steps(Fault::KillServer(0))?.verify()?;
        harness.case(*api).strike_at_random(&faults, 5, seed)?.verify()?;
    }
    if is_campaign() { harness.case(Api::Named).strike_at_steps(Fault::KillJobAndServer(0))?.verify() } else { Ok(()) }
}

fn wake_zombies(mode: PostgresMode) -> Checked {
    let mut harness = Harness::new(Tables::start(mode));
    apis(mode).iter().try_for_each(|api| harness.case(*api).strike_at_steps(Fault::Zombie)?.verify())
}

#[test]
fn slow_keyed_writes_survive_kills() -> Checked {
    let mut harness = Harness::new(Tables::start(PostgresMode::Keyed));
    harness.kill_each(&[Api::Named])?;
    harness.catches(OUT, Sabotage::Forgetful);
    Harness::new(Tables::start(PostgresMode::DirectKeyed)).kill_everywhere(Api::Named)
}

#[test]
fn direct_commits_survive_kills_of_job_and_coordinator_and_lost_responses() -> Checked {
    let mut harness = Harness::new(Tables::start(PostgresMode::Direct));
    harness.strike_direct_steps(&[Fault::KillJob, Fault::KillCoordinator, Fault::Zombie])?;
    harness.lose_direct_commits()?;
    harness.kill_composite()?;
    harness.catches_presumed_outcomes();
    Ok(())
}

#[test]
fn dead_letters_join_a_direct_commit_or_are_staged() -> Checked {
    Harness::new(Tables::start(PostgresMode::Direct)).joins_and_stages_letters()
}

#[test]
fn slow_direct_commits_with_staged_letters_survive_kills() -> Checked {
    Harness::new(Tables::start(PostgresMode::Direct)).kill_with_staged_letters()
}

#[test]
fn slow_direct_commits_survive_kills_of_the_server() -> Checked {
    Harness::new(Tables::start(PostgresMode::Direct))
        .strike_direct_steps(&[Fault::KillServer(0), Fault::KillJobAndServer(0)])
}

#[test]
fn direct_commits_survive_changes() -> Checked {
    Harness::new(Tables::start(PostgresMode::Direct)).survives_changes()
}

#[test]
fn an_own_loop_survives_kills_and_changes() -> Checked {
    let mut harness = Harness::new(Tables::start(PostgresMode::Direct));
    harness.kill_each(&[Api::Loop])?;
    harness.survives_changes_under(Api::Loop, Steps::Main)
}

#[test]
fn an_engine_survives_changes() -> Checked {
    Harness::new(Tables::start(PostgresMode::Direct)).survives_changes_under(Api::Engine, Steps::Main)
}

/// Each source transaction appends to a table without a key, where a duplicate would stay, and updates a keyed total.
pub(crate) struct Mirror {
    source: Postgres,
    target: Tables,
}

impl Mirror {
    pub(crate) fn start() -> Self {
        let source = Postgres::start_with(&[NO_FSYNC, ("wal_level", "logical")]);
        Self { source, target: Tables::start(PostgresMode::Direct) }
    }
}

impl Destination for Mirror {
    fn connector(&self) -> Connector {
        Connector::Mirror { source: self.source.url(), target: self.target.url() }
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn decides(&self) -> bool {
        true
    }

    fn create(&self, job: &JobSpec) {
        let tables = "CREATE TABLE numbers (n bigint); CREATE TABLE total (id int PRIMARY KEY, inputs bigint)";
        let publish =
            format!("INSERT INTO total VALUES (1, 0); CREATE PUBLICATION {} FOR TABLE numbers, total", job.name);
        in_schema(&self.source, job, &format!("CREATE SCHEMA {}; {tables}; {publish}", job.name));
        self.target.create(job);
        in_schema(&self.target.server, job, tables);
    }

    fn supply(&self, job: &JobSpec, first: u64) {
        let insert = |start| {
            let end = start + job.per_txn;
            format!(
                "BEGIN; INSERT INTO numbers SELECT generate_series({start}, {end} - 1); UPDATE total SET inputs = \
                 {end}; END;"
            )
        };
        in_schema(
            &self.source,
            job,
            &(first..job.records).step_by(job.per_txn as usize).map(insert).collect::<String>(),
        );
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        if part == LETTERS {
            return self.target.read(job, part);
        }
        assert_eq!(in_schema(&self.target.server, job, "SELECT inputs FROM total"), job.records.to_string());
        self.target.rows(job, "SELECT n, 1 FROM numbers ORDER BY n")
    }

    fn leftovers(&self, job: &JobSpec) -> Vec<String> {
        self.target.leftovers(job)
    }
}

#[test]
fn a_mirror_survives_kills_in_its_snapshot_and_its_stream() -> Checked {
    let mut harness = Harness::new(Mirror::start());
    harness.kill_everywhere(Api::Named)?;
    harness.catches(LETTERS, Sabotage::Forgetful);
    Ok(())
}
