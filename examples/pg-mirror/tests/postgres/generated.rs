//! Generated DDL and DML, with a job that is running, paused, stopped or killed.
//!
//! `MIGRATION_SEEDS=FIRST..END` chooses the seeds, and `MIGRATION_STEPS` the length of each run. Odd seeds run on
//! PostgreSQL 18.

mod jobs;

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    process::Command,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use ratified::postgres::tokio_postgres::{self, Client, NoTls, SimpleQueryMessage};
use ratified_servers::{
    Postgres,
    program::{run, text},
    tally,
};
use tempfile::TempDir;

use super::{MIRROR, Running};

/// `T`, `U` and `V` are tables, `C` and `D` columns, `K` a type, `L` and `M` labels, and `N` a number. `R` is a
/// partition, `B` its bound and `F` a key within that.
const DDL: &[&str] = &[
    "ALTER TABLE $T ADD $C $K",
    "ALTER TABLE $T ADD $C int NOT NULL DEFAULT $N",
    "ALTER TABLE $T ADD $C text DEFAULT now(); ALTER TABLE $T ALTER $C DROP DEFAULT",
    "ALTER TABLE $T ADD $C numeric DEFAULT round(random() * 1000)",
    "ALTER TABLE $T ADD $C int GENERATED ALWAYS AS (id + $N) STORED",
    "ALTER TABLE $T ALTER $C DROP EXPRESSION",
    "ALTER TABLE $T DROP $C",
    "ALTER TABLE $T DROP $C, ADD $C $K",
    "ALTER TABLE $T RENAME $C TO $D",
    "ALTER TABLE $T RENAME $C TO spare; ALTER TABLE $T RENAME $D TO $C; ALTER TABLE $T RENAME spare TO $D",
    "ALTER TABLE $T ALTER $C TYPE $K",
    "ALTER TABLE $T ALTER $C TYPE text USING $C::text || 'x'",
    "ALTER TABLE $T ALTER $C TYPE int USING id * $N",
    "ALTER TABLE $T ALTER id TYPE bigint",
    "ALTER TABLE $T ALTER $C SET NOT NULL",
    "ALTER TABLE $T ALTER $C DROP NOT NULL",
    "ALTER TABLE $T ALTER $C SET STATISTICS $N",
    "ALTER TABLE b DROP CONSTRAINT b_y_key; UPDATE b SET y = 'same'",
    "ALTER TABLE $T DROP CONSTRAINT $T_pkey, ADD PRIMARY KEY (id, $C); SELECT tools.check_keys()",
    "ALTER TABLE $U REPLICA IDENTITY FULL",
    "ALTER TABLE $U REPLICA IDENTITY DEFAULT",
    "ALTER TABLE $U SET UNLOGGED; SELECT tools.write('$U', $N, $N); ALTER TABLE $U SET LOGGED",
    "ALTER TABLE $U RENAME TO $V",
    "ALTER TABLE $U RENAME TO spare; ALTER TABLE $V RENAME TO $U; ALTER TABLE spare RENAME TO $V",
    "ALTER TABLE $U SET SCHEMA other; $TRACE",
    "ALTER TABLE other.$U SET SCHEMA public",
    "CREATE TABLE $U (id int PRIMARY KEY, $C $K); SELECT tools.write('$U', $N, $N)",
    "CREATE TABLE load (LIKE $U INCLUDING ALL); SELECT tools.write('load', $N, $N); DROP TABLE $U; ALTER TABLE load \
     RENAME TO $U",
    "DROP TABLE $U; $TRACE",
    "TRUNCATE $T; SELECT tools.write('$T', $N, $N)",
    "VACUUM FULL $T",
    "CLUSTER $U USING $U_pkey",
    "CREATE TABLE $R PARTITION OF p $B",
    "CREATE TABLE $R (LIKE p INCLUDING ALL); SELECT tools.write('$R', $F, $N); ALTER TABLE p ATTACH PARTITION $R $B",
    "CREATE TABLE rest PARTITION OF p DEFAULT",
    "CREATE TABLE $R PARTITION OF p $B PARTITION BY HASH (id); CREATE TABLE $R_0 PARTITION OF $R FOR VALUES WITH \
     (MODULUS 1, REMAINDER 0)",
    "ALTER TABLE p ATTACH PARTITION $R $B",
    "ALTER TABLE p DETACH PARTITION $R; $TRACE",
    "DROP TABLE $R; $TRACE",
    "TRUNCATE $R; SELECT tools.write('p', $F, $N)",
    "ALTER TYPE mood ADD VALUE '$L'",
    "ALTER TYPE mood RENAME VALUE '$L' TO '$M'",
    "ALTER TYPE mood RENAME VALUE '$L' TO 'spare'; ALTER TYPE mood RENAME VALUE '$M' TO '$L'; ALTER TYPE mood RENAME \
     VALUE 'spare' TO '$M'",
    "ALTER TYPE mood RENAME TO mood_$N; CREATE TYPE mood AS ENUM ('$L', 'other')",
    "ALTER TYPE pair ADD ATTRIBUTE g int",
    "ALTER TYPE pair DROP ATTRIBUTE g",
    "ALTER PUBLICATION pub ADD TABLE $T",
    "ALTER PUBLICATION pub ADD TABLE $U WHERE (id % 2 = 0)",
    "ALTER PUBLICATION pub ADD TABLE $U (id, $C); SELECT tools.check_keys()",
    "ALTER PUBLICATION pub DROP TABLE $T; $TRACE",
    "ALTER PUBLICATION pub ADD TABLES IN SCHEMA other",
    "ALTER PUBLICATION pub DROP TABLES IN SCHEMA other; $TRACE",
    "ALTER PUBLICATION pub SET (publish = 'insert'); SELECT tools.write('$T', $N, $N); ALTER PUBLICATION pub SET \
     (publish = 'insert, update, delete, truncate')",
    "ALTER PUBLICATION pub SET (publish_via_partition_root = $BOOL)",
    "DROP PUBLICATION pub; SELECT tools.write('$T', $N, $N); $PUBLICATION",
];
/// A member that comes and goes between two readings of the catalog is missing from the commits in between. This change
/// makes the job pass that time in one commit.
const TRACE: &str = "ALTER TABLE clock ALTER n SET STATISTICS 1";
const FIRST_ROWS: &str =
    "SELECT tools.write(name, first, 1) FROM unnest('{a,b,p}'::text[]) AS name, generate_series(1, 16, 5) AS first";
/// A value prints with the present definition of its type, whatever the reader's snapshot is.
const TYPES: &str = "SELECT xmin::text FROM pg_enum UNION ALL SELECT a.xmin::text FROM pg_attribute AS a \
    JOIN pg_class ON oid = attrelid WHERE relkind = 'c' ORDER BY 1";
const ROWS: &str = "format('SELECT %L, (SELECT concat(%L, count(*), md5(string_agg(r::text, NULL ORDER BY r::text))) \
    FROM (SELECT %s FROM %s %I.%I WHERE %s) AS r)', nspname || '.' || relname, names, names, CASE relkind WHEN 'r' \
    THEN 'ONLY' END, nspname, relname, filter)";

/// A digest of the columns and rows of each table.
type State = BTreeMap<String, String>;

async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn rows(client: &Client, sql: &str) -> Result<Vec<Vec<String>>, tokio_postgres::Error> {
    let row = |message| match message {
        SimpleQueryMessage::Row(row) => {
            Some((0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned()).collect())
        }
        _ => None,
    };
    Ok(client.simple_query(sql).await?.into_iter().filter_map(row).collect())
}

/// `tables` selects the schema, name, column names and row filter of each table.
async fn state(client: &Client, tables: &str) -> Result<State, tokio_postgres::Error> {
    let queries = format!(
        "SELECT {ROWS} FROM ({tables}) AS listed (schema, name, columns, filter) JOIN pg_namespace AS s ON nspname = \
         schema JOIN pg_class AS c ON relnamespace = s.oid AND relname = name, LATERAL (SELECT string_agg(attname, ', \
         ' ORDER BY attname) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND \
         attgenerated = '' AND (columns IS NULL OR attname = ANY (columns))) AS a (names)"
    );
    let queries = rows(client, &queries).await?.concat().join(" UNION ALL ");
    Ok(rows(client, &queries).await?.into_iter().map(|row| (row[0].clone(), row[1].clone())).collect())
}

struct Run {
    random: StdRng,
    server: Postgres,
    dir: TempDir,
    source: Client,
    target: Client,
    arguments: Vec<String>,
    publication: String,
    job: Option<Running>,
    states: Vec<State>,
    /// An operator has altered the target, and the job has not caught up since.
    is_under_repair: bool,
    history: Vec<String>,
    reads: u32,
    /// The condition for the rows that the target gets.
    kept: &'static str,
}

impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}\n{}\n{}", self.arguments.join(" "), self.history.join("\n"), self.log());
        }
    }
}

impl Run {
    async fn start(seed: u64) -> Self {
        let settings = [("wal_level", "logical"), ("fsync", "off"), ("jit", "off"), ("log_min_messages", "fatal")];
        let server = if uses_18(seed) { Postgres::start_18(&settings) } else { Postgres::start_with(&settings) };
        let mut random = StdRng::seed_from_u64(seed);
        let members = ["TABLE clock, a, b, p", "ALL TABLES", "TABLES IN SCHEMA public"].choose(&mut random).unwrap();
        let publication = format!(
            "CREATE PUBLICATION pub FOR {members} WITH (publish_via_partition_root = {})",
            random.random_bool(0.6)
        );
        server.sql(&format!("{}{publication}; CREATE DATABASE target", include_str!("generated.sql")));
        let source = server.url();
        let target = server.url().replace("/postgres?", "/target?");
        let flags = [&["--follow-schema", "--follow-drops"][..], &[], &["--follow-schema"]][(seed % 3) as usize];
        if flags.is_empty() {
            server.sql(&format!("\\connect target\n{}", server.schema()));
        }
        let arguments = [source.as_str(), &target, "pub"].iter().chain(flags).map(|&text| text.to_owned()).collect();
        let source = connect(&source).await;
        let target = connect(&target).await;
        let dir = tempfile::tempdir().unwrap();
        let states = Vec::new();
        let history = vec![publication.clone()];
        Self {
            random,
            server,
            dir,
            source,
            target,
            arguments,
            publication,
            job: None,
            states,
            is_under_repair: true,
            history,
            reads: 0,
            kept: "true",
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn expand(&mut self, template: &str) -> String {
        let part = self.random.random_range(0..4);
        let number = self.random.random_range(1..37);
        let mut sql = template.replace("$TRACE", TRACE).replace("$PUBLICATION", &self.publication);
        let plain = ["a", "b", "c"];
        let columns = ["x", "y", "z", "w"];
        let labels = ["calm", "glad", "sad", "mad"];
        let kinds = ["int", "bigint", "numeric", "varchar(20)", "text", "mood", "mood[]", "pair"];
        for (name, choices) in [
            ("$BOOL", &["true", "false"][..]),
            ("$T", &["a", "b", "c", "p", "p"]),
            ("$U", &plain),
            ("$V", &plain),
            ("$C", &columns),
            ("$D", &columns),
            ("$K", &kinds),
            ("$L", &labels),
            ("$M", &labels),
        ] {
            sql = sql.replace(name, choices.choose(&mut self.random).unwrap());
        }
        let bound = format!("FOR VALUES FROM ({}) TO ({})", part * 10, part * 10 + 10);
        sql.replace("$R", &format!("p{part}"))
            .replace("$B", &bound)
            .replace("$F", &(part * 10 + 1).to_string())
            .replace("$N", &number.to_string())
    }

    /// Runs statements as one transaction, and returns whether the source took them.
    async fn write(&mut self, sql: &str) -> bool {
        let is_done = self.source.batch_execute(sql).await.is_ok();
        if is_done {
            let published = format!(
                "SELECT schemaname, tablename, attnames, concat_ws(' AND ', rowfilter, '{}') FROM \
                 pg_publication_tables",
                self.kept
            );
            self.states.push(state(&self.source, &published).await.unwrap());
            self.history.push(sql.to_owned());
        }
        is_done
    }

    /// Reads the target as of one moment, and returns the index of the last state of the source that it equals.
    async fn read(&mut self) -> Option<usize> {
        let all =
            "SELECT schemaname, tablename, NULL::name[], 'true' FROM pg_tables WHERE schemaname IN ('public', 'other')";
        let names = format!("SELECT string_agg(format('%I.%I', schemaname, tablename), ', ') FROM ({all}) AS t");
        let types = rows(&self.target, TYPES).await.unwrap();
        let read = async {
            let listed = rows(&self.target, &names).await?.concat().concat();
            // The locks precede the snapshot, and give way before the job would see a deadlock.
            let begin = format!(
                "BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL lock_timeout = 50; LOCK {listed} IN ACCESS SHARE MODE"
            );
            self.target.batch_execute(&begin).await?;
            let is_same = rows(&self.target, &names).await?.concat().concat() == listed;
            Ok::<_, tokio_postgres::Error>(Some(state(&self.target, all).await?).filter(|_| is_same))
        };
        let read = read.await;
        self.target.batch_execute("ROLLBACK").await.unwrap();
        let has_same_types = rows(&self.target, TYPES).await.unwrap() == types;
        let target = read.ok().flatten().filter(|_| has_same_types)?;
        let found =
            self.states.iter().rposition(|state| state.iter().all(|(name, rows)| target.get(name) == Some(rows)));
        assert!(
            found.is_some() || self.is_under_repair,
            "the target is no state of the source: {target:#?}\nthe last is {:#?}",
            self.states.last()
        );
        self.reads += u32::from(!self.is_under_repair);
        found
    }

    /// Starts the job unless it is running. If it has stopped, follows its error first.
    fn keep_running(&mut self) {
        match self.job.as_mut().map(|job| job.0.try_wait().unwrap()) {
            Some(None) => return,
            Some(Some(_)) => self.follow_error(),
            None => {}
        }
        self.history.push("-- start".to_owned());
        let log = File::create(self.dir.path().join("log")).unwrap();
        self.job = Some(Running(
            Command::new(MIRROR).args(&self.arguments).current_dir(&self.dir).stderr(log).spawn().unwrap(),
        ));
    }

    fn follow_error(&mut self) {
        let log = self.log();
        let error = log.rsplit_once("error: ").unwrap_or_else(|| panic!("the job ended without an error")).1;
        self.history.push(format!("-- {error}"));
        self.is_under_repair = true;
        if let Some((_, script)) = error.split_once("run this in the target and restart the job:") {
            self.server.sql(&format!("\\connect target\n{}", &script[..=script.rfind(';').unwrap()]));
        } else if error.contains("pg-mirror's copy command") && error.contains("after commit") {
            let table = error.split_once("table ").unwrap().1.split(' ').next().unwrap();
            let arguments: Vec<_> = self.arguments.iter().map(String::as_str).chain(["copy", table]).collect();
            self.history.push(text(&run(MIRROR, self.dir.path(), &arguments)));
        } else {
            panic!("the job stopped without a statement");
        }
    }

    fn signal(&mut self, name: &str) {
        if let Some(job) = &mut self.job
            && job.0.try_wait().unwrap().is_none()
        {
            assert!(Command::new("kill").args([name, &job.0.id().to_string()]).status().unwrap().success());
            self.history.push(format!("-- kill {name}"));
        }
    }

    async fn catch_up(&mut self) {
        self.signal("-CONT");
        assert!(self.write("UPDATE clock SET n = n + 1").await);
        let started = Instant::now();
        let first = self.history.len();
        loop {
            self.keep_running();
            if self.read().await == Some(self.states.len() - 1) {
                return self.is_under_repair = false;
            }
            assert!(
                started.elapsed() < Duration::from_secs(120) && self.history.len() < first + 24,
                "the mirror does not catch up"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Runs one of these migrations, and some writes.
    async fn migrate(&mut self, templates: &[&str]) {
        loop {
            let template = templates.choose(&mut self.random).unwrap();
            let sql = self.expand(template);
            if self.write(&sql).await {
                break;
            }
        }
        for _ in 0..self.random.random_range(0..3) {
            let sql = self.expand(
                "SELECT tools.write('$T', $N, $N + (SELECT n FROM clock)), tools.write('other.$U', $N, $N); UPDATE \
                 clock SET n = n + 1",
            );
            self.write(&sql).await;
        }
    }

    async fn step(&mut self) {
        self.migrate(DDL).await;
        self.read().await;
        match self.random.random_range(0..12) {
            0 => self.signal("-STOP"),
            1 => {
                tokio::time::sleep(Duration::from_millis(self.random.random_range(0..600))).await;
                self.history.push("-- kill".to_owned());
                self.job = None;
            }
            2 | 3 => self.catch_up().await,
            4 => self.keep_running(),
            _ => {}
        }
    }
}

async fn check(seed: u64) {
    tally::seed("generated migrations", seed);
    println!("seed {seed}");
    let mut run = Run::start(seed).await;
    run.write(FIRST_ROWS).await;
    run.catch_up().await;
    for _ in 0..steps() {
        run.step().await;
    }
    run.catch_up().await;
    println!("{} reads checked", run.reads);
    let arguments: Vec<_> = run.arguments.iter().map(String::as_str).chain(["verify"]).collect();
    let verified = ratified_servers::program::run(MIRROR, run.dir.path(), &arguments);
    assert!(verified.status.success(), "{}", text(&verified));
}

fn steps() -> u32 {
    env::var("MIGRATION_STEPS").map_or(30, |steps| steps.parse().unwrap())
}

fn uses_18(seed: u64) -> bool {
    seed % 2 == 1
}

fn seeds() -> std::ops::Range<u64> {
    let seeds = env::var("MIGRATION_SEEDS").unwrap_or_else(|_| "0..3".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_read_of_the_target_is_a_state_of_the_source() {
    for seed in seeds().filter(|seed| !uses_18(*seed)) {
        Box::pin(check(seed)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_read_of_the_target_is_a_state_of_the_source_on_postgres18() {
    for seed in seeds().filter(|seed| uses_18(*seed)) {
        Box::pin(check(seed)).await;
    }
}
