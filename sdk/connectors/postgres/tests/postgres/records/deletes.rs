//! Remembered deletes across upgrades, options and restores.

use ratified::job::{Command, CommandOptions};
use serde_json::{Value, json};

use super::*;

const TABLE: &str = "CREATE TABLE t (unused int, id int PRIMARY KEY, v int NOT NULL); ALTER TABLE t DROP unused";
/// Leaves the control tables as 0.3.0 or 0.4.0 did.
const REMOVE_NOTES: &str = "DELETE FROM ratified.staged WHERE sink LIKE 'delete%'";

fn sink(shop: &Shop) -> PostgresSinkBuilder<Value> {
    shop.table().upsert(["id"]).version_column("v").delete_when(|record: &Value| record["gone"] == true)
}

/// The input of one job, which grows with each run.
#[derive(Default)]
struct Input(Vec<Value>);

impl Input {
    async fn load(&mut self, shop: &Shop, sink: PostgresSinkBuilder<Value>, added: &[Value]) {
        self.0.extend_from_slice(added);
        assert_eq!(shop.load(sink, &self.0, 9).await, Ok(0));
    }

    /// Deletes a new key, and then upserts it with a lower version. Returns whether that was dropped.
    async fn remembers(&mut self, shop: &Shop, sink: PostgresSinkBuilder<Value>) -> bool {
        let id = self.0.len();
        self.load(shop, sink, &[json!({"id": id, "v": 3, "gone": true}), json!({"id": id, "v": 1})]).await;
        shop.server.sql(&format!("SELECT count(*) FROM t WHERE id = {id}")) == "0"
    }
}

async fn status(shop: &Shop) -> String {
    let job = Job::named(format!("shop-{}", shop.round)).source(MemorySource::new(Vec::new())).sink(sink(shop));
    let job =
        job.dead_letters(PostgresSink::table(&shop.database(), "letters")).coordinator(shop.coordinator.base_url());
    job.execute(Command::Status, CommandOptions::default()).await.unwrap().to_string()
}

fn make_table_of_0_4(shop: &Shop) {
    let keys = shop.server.sql("SELECT oid::regclass FROM pg_class WHERE relname LIKE 'deleted%' AND relkind = 'r'");
    let comment = r#"keys that ratified has deleted from "public"."t""#;
    shop.server.sql(&format!("COMMENT ON TABLE {keys} IS '{comment}'; {REMOVE_NOTES}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_keeps_its_last_choice_and_status_shows_it() {
    let metrics = metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().unwrap();
    let mut shop = Shop::start().await;
    shop.create(TABLE);
    let mut input = Input::default();
    assert_fails(shop.load(sink(&shop), &[json!({"id": 0, "v": 0})], 9).await, "call remember_deletes(false)");
    let runs = [(Some(true), true), (None, true), (Some(false), false), (None, false), (Some(true), true)];
    for (option, remembers) in runs {
        let sink = option.into_iter().fold(sink(&shop), PostgresSinkBuilder::remember_deletes);
        assert_eq!(input.remembers(&shop, sink).await, remembers, "{option:?}");
        assert!(status(&shop).await.contains(&format!("remember_deletes({remembers})")));
    }
    assert!(metrics.render().contains("ratified_postgres_dropped_upserts_total 3\n"), "{}", metrics.render());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_of_0_3_needs_no_new_table_and_ignores_that_of_a_new_job() {
    let mut shop = Shop::start().await;
    shop.create(TABLE);
    let mut old = Input::default();
    old.remembers(&shop, sink(&shop).remember_deletes(false)).await;
    shop.server.sql(&format!(
        "{REMOVE_NOTES}; CREATE ROLE job LOGIN; GRANT USAGE ON SCHEMA public, ratified TO job; GRANT ALL ON ALL TABLES \
         IN SCHEMA public, ratified TO job; GRANT ALL ON ALL SEQUENCES IN SCHEMA ratified TO job"
    ));
    assert!(status(&shop).await.contains("remember_deletes(false)"));

    shop.round += 1;
    assert!(Input(vec![json!({"id": 0, "v": 0}); 100]).remembers(&shop, sink(&shop).remember_deletes(true)).await);
    shop.round -= 1;
    let limited = Database::new(&shop.server.url().replace("tester@", "job@")).unwrap();
    for _ in 0..2 {
        let sink = PostgresSink::table(&limited, "public.t").upsert(["id"]).version_column("v");
        assert!(!old.remembers(&shop, sink.delete_when(|record: &Value| record["gone"] == true)).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_of_0_4_and_a_job_that_adds_versions_remember() {
    let mut shop = Shop::start().await;
    shop.create(TABLE);
    let mut input = Input::default();
    input.load(&shop, shop.table().upsert(["id"]), &[json!({"id": 0, "v": 0})]).await;
    assert!(input.remembers(&shop, sink(&shop)).await);
    make_table_of_0_4(&shop);
    assert!(input.remembers(&shop, sink(&shop)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_row_stays_deleted_after_a_dump_and_restore() {
    for is_from_0_4 in [false, true] {
        let mut shop = Shop::start().await;
        shop.create(TABLE);
        let mut input = Input::default();
        input
            .load(
                &shop,
                sink(&shop).remember_deletes(true),
                &[json!({"id": 1, "v": 5, "gone": true}), json!({"id": 2, "v": 1})],
            )
            .await;
        if is_from_0_4 {
            make_table_of_0_4(&shop);
        }
        for _ in 0..2 {
            let dump = shop.server.dump();
            shop.server.sql(&format!("DROP SCHEMA ratified CASCADE; DROP TABLE t, letters;\n{dump}"));
            input.load(&shop, sink(&shop), &[json!({"id": 1, "v": 3})]).await;
            assert_eq!(shop.rows(), "(2,1)");
        }
        // A recreated table has no deleted keys.
        shop.create(TABLE);
        Input::default().load(&shop, sink(&shop).remember_deletes(true), &[json!({"id": 1, "v": 3})]).await;
        assert_eq!(shop.rows(), "(1,3)");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_appended_remembers_its_later_deletes() {
    let mut shop = Shop::start().await;
    shop.create(TABLE);
    let mut input = Input::default();
    input.load(&shop, shop.table(), &[json!({"id": 0, "v": 0})]).await;
    assert!(input.remembers(&shop, sink(&shop)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_job_keeps_its_choice() {
    use ratified::{job::JsonLinesSource, prelude::JobExt as _};

    let mut shop = Shop::start().await;
    let dir = tempfile::tempdir().unwrap();
    shop.create(TABLE);
    let input = dir.path().join("in.jsonl");
    let job = |name, sink| {
        Job::named(name).source(JsonLinesSource::<Value>::new(&input)).sink(sink).state_dir(dir.path().join("state"))
    };
    let changes = [json!({"id": 1, "v": 2}), json!({"id": 1, "v": 3, "gone": true}), json!({"id": 1, "v": 1})];
    let lines = changes.map(|change| format!("{change}\n"));
    std::fs::write(&input, &lines[0]).unwrap();
    job("old", sink(&shop).remember_deletes(false)).run().await.unwrap();
    job("new", sink(&shop)).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    std::fs::write(&input, lines.concat()).unwrap();
    assert_eq!(job("new", sink(&shop)).run().await.unwrap().records_in, 2);
    assert_eq!(shop.server.sql("TABLE t"), "1|1");
}
