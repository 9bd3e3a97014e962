//! A new version of a job that reads CSV starts beside the running one.

use ratified::prelude::*;
use serde::{Deserialize, Serialize};

use super::*;
use crate::deliveries::ids;

#[derive(Deserialize, Serialize)]
struct Order {
    id: String,
}

#[derive(Deserialize, Serialize)]
struct Wider {
    id: String,
    region: String,
}

macro_rules! sources {
    ($($test:ident: $source:path, $path:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $test() {
            let dir = input("a.csv", "id\n1\n");
            let path = dir.path().join($path);
            let out = dir.path().join("out");
            let healthy = Job::named("orders").source($source(CsvSource::<Order>::new(&path).follow(true)));
            let healthy = healthy.sink(FileSink::json(&out)).state_in_destination().durable_dir(&out);
            let (sender, mut rows) = tokio::sync::watch::channel(0);
            let healthy = healthy
                .checkpoint_records(1)
                .on_progress(move |progress| sender.send_modify(|rows| *rows = progress.commits));
            let stop = healthy.stop_handle();
            let running = tokio::spawn(healthy.run());
            rows.wait_for(|rows| *rows == 1).await.unwrap();

            let wider = Job::named("orders").source($source(CsvSource::<Wider>::new(&path))).sink(FileSink::json(&out));
            let error = wider.state_in_destination().durable_dir(&out).run().await.unwrap_err().to_string();
            assert!(error.contains("no column \"region\""), "{error}");

            let mut file = fs::File::options().append(true).open(dir.path().join("a.csv")).unwrap();
            std::io::Write::write_all(&mut file, b"2\n").unwrap();
            rows.wait_for(|rows| *rows == 2).await.unwrap();
            stop.stop();
            running.await.unwrap().unwrap();
            assert_eq!(ids(&dir), [1, 2]);
        }
    )*};
}

sources! {
    a_copy_that_needs_a_column_which_the_file_lacks_fences_nobody: std::convert::identity, "a.csv";
    a_copy_that_needs_a_column_which_the_directory_lacks_fences_nobody: DirectorySource::new, "*.csv";
}
