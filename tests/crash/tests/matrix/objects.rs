//! The object store sink, in a local directory and in SeaweedFS. The S3 reader sends plain HTTP requests.

use ratified_crash::{
    check::{files_below, parse_rows, read_files},
    job::{Api, Connector, JobSpec, LETTERS, OUT, Row},
    plan::Fault,
};

use crate::{
    case::{Checked, Destination, Harness, block_on},
    changes::is_campaign,
};

/// Whether an object is a claim or a state snapshot, which stay.
fn is_kept(key: &str) -> bool {
    key.contains("/_ratified/.claims/") || key.contains("/_ratified/.state/")
}

pub(crate) struct Directory;

impl Destination for Directory {
    fn connector(&self) -> Connector {
        Connector::LocalObjects
    }

    fn steps(&self) -> &[&str] {
        &["out.Create", "out.PutPart", "out.Seal", "out.Settle", "out.Reveal.1"]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        read_files(&job.dir.join(part))
    }

    fn leftovers(&self, job: &JobSpec) -> Vec<String> {
        let files = [OUT, LETTERS].map(|part| files_below(&job.dir.join(part).join("_ratified"))).concat();
        files.iter().map(|file| file.display().to_string()).filter(|file| !is_kept(file)).collect()
    }
}

#[test]
fn a_local_directory_survives_kills_everywhere() -> Checked {
    let mut harness = Harness::new(Directory);
    harness.catches_broken_sinks();
    harness.kill_everywhere(Api::Named)?;
    ["pre-committed", "out.Reveal.1", "applied"].iter().try_for_each(|point| harness.kill_once(point, 1, None))
}

#[test]
fn a_local_directory_survives_changes() -> Checked {
    Harness::new(Directory).survives_changes()
}

pub(crate) mod s3 {
    use ratified_servers::{
        SeaweedFs,
        process::wait_for,
        proxy::{HttpProxy, Request, Response},
        tally,
    };

    use super::*;
    use crate::wrong_copies::{WrongCopy, aliased, connected};

    /// The proxy denies all writes.
    pub(crate) struct Bucket(SeaweedFs, HttpProxy);

    impl Bucket {
        pub(crate) fn start() -> Harness<Self> {
            let server = SeaweedFs::start();
            server.make_bucket("lake");
            let address = server.address();
            let read_only = HttpProxy::start(move |mut request| {
                request.headers.remove("authorization");
                match &*request.method {
                    "GET" | "HEAD" => request.send(address),
                    _ => Ok(Response::new(403, "application/xml", "<Error><Code>AccessDenied</Code></Error>")),
                }
            });
            Harness::new(Self(server, read_only))
        }

        fn get(&self, path: &str) -> String {
            let url = format!("http://{}/lake{path}", self.0.address());
            // After a restart, reads fail until the volume server has registered again.
            wait_for(&url, || block_on(async { reqwest::get(&url).await?.error_for_status()?.text().await }).ok())
        }

        /// The keys in ascending order.
        fn list(&self, prefix: &str) -> Vec<String> {
            let listing = self.get(&format!("?list-type=2&max-keys=10000&prefix={prefix}"));
            assert_eq!(elements(&listing, "IsTruncated"), ["false"]);
            elements(&listing, "Key").into_iter().filter(|key| !key.ends_with('/')).collect()
        }

        /// The incomplete uploads, each as a key with its query.
        fn uploads(&self, prefix: &str) -> Vec<String> {
            let listing = self.get(&format!("?uploads&prefix={prefix}"));
            let uploads = elements(&listing, "Key").into_iter().zip(elements(&listing, "UploadId"));
            uploads.map(|(key, id)| format!("{key}?uploadId={id}")).collect()
        }

        /// Makes the objects under one prefix copies of those under another. Like a replica, the copy has no uploads.
        fn copy(&self, from: &str, to: &str) {
            let client = reqwest::Client::new();
            let url = |key: &str| format!("http://{}/lake/{key}", self.0.address());
            let deletions = self.list(to).into_iter().chain(self.uploads(to)).map(|key| client.delete(url(&key)));
            let copies = self.list(from).into_iter().map(|key| {
                client.put(url(&key.replacen(from, to, 1))).header("x-amz-copy-source", format!("/lake/{key}"))
            });
            block_on(async {
                for request in deletions.chain(copies) {
                    request.send().await.unwrap().error_for_status().unwrap();
                }
            });
        }
    }

    fn elements(xml: &str, name: &str) -> Vec<String> {
        xml.split(&format!("<{name}>")).skip(1).map(|rest| rest.split_once('<').unwrap().0.to_owned()).collect()
    }

    impl Destination for Bucket {
        fn connector(&self) -> Connector {
            Connector::S3(format!("http://{}", self.0.address()))
        }

        fn steps(&self) -> &[&str] {
            &["out.Create", "out.PutMarker", "out.PutPart", "out.Settle", "out.Reveal.1"]
        }

        fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
            let keys = ["even", "odd"].map(|target| self.list(&format!("{}/{target}/", job.location(part)))).concat();
            keys.iter().flat_map(|key| parse_rows(self.get(&format!("/{key}")).as_bytes())).collect()
        }

        /// A kill between an upload and its marker leaves an upload that only a lifecycle rule removes. It must be
        /// empty.
        fn leftovers(&self, job: &JobSpec) -> Vec<String> {
            let mut left = Vec::new();
            for prefix in [OUT, LETTERS].map(|part| job.location(part)) {
                left.extend(self.list(&format!("{prefix}/_ratified/")).into_iter().filter(|key| !is_kept(key)));
                let uploads = self.uploads(&format!("{prefix}/")).into_iter();
                left.extend(uploads.filter(|upload| self.get(&format!("/{upload}")).contains("<Part>")));
            }
            left
        }

        fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
            let clone = aliased(job, "clone");
            self.copy(&job.location(""), &clone.location(""));
            vec![("a clone", clone), ("a read-only login", connected(job, "reader", Connector::S3(self.1.url())))]
        }

        /// Uploads cannot be copied.
        fn backs_up_staged_data(&self) -> bool {
            false
        }

        fn back_up(&mut self, job: &JobSpec) {
            self.copy(&job.location(""), "backup-");
        }

        fn restore(&mut self, job: &JobSpec) {
            self.copy("backup-", &job.location(""));
        }

        fn recreate(&mut self, job: &JobSpec) {
            self.copy("nothing-", &job.location(""));
        }

        fn crash(&mut self, meanwhile: &mut dyn FnMut()) {
            self.0.kill();
            tally::fault("SIGKILL SeaweedFS");
            meanwhile();
            self.0.start_again();
        }
    }

    /// A bucket as the source. Later objects have earlier keys.
    pub(crate) struct Inbox(SeaweedFs);

    const INPUTS_PER_OBJECT: u64 = 15;

    impl Inbox {
        pub(crate) fn start() -> Self {
            let server = SeaweedFs::start();
            server.make_bucket("lake");
            Self(server)
        }

        fn send(&self, method: &str, job: &JobSpec, inputs: &std::ops::Range<u64>) {
            let path = format!("/lake/{}/in/{}%20a%2Bb%25%C3%A9.jsonl", job.name, 999_999 - inputs.start);
            let lines: String = inputs.clone().filter(|_| method == "PUT").map(|n| format!("{n}\n")).collect();
            let response = Request::new(method, &path, lines).send(self.0.address()).unwrap();
            assert!(response.status < 300, "{}", response.text());
        }
    }

    impl Destination for Inbox {
        fn connector(&self) -> Connector {
            Connector::FromBucket(format!("http://{}", self.0.address()))
        }

        fn steps(&self) -> &[&str] {
            &["out.Write", "out.Rename.1"]
        }

        /// Once the job's first object is loaded, this also removes it, and uploads the second one again.
        fn supply(&self, job: &JobSpec, first: u64) {
            let from = |start: u64| start..job.records.min(start + INPUTS_PER_OBJECT);
            if self.read(job, OUT).iter().any(|row| row.n + 1 == INPUTS_PER_OBJECT) {
                self.send("DELETE", job, &from(0));
                self.send("PUT", job, &from(INPUTS_PER_OBJECT));
            }
            (first..job.records)
                .step_by(INPUTS_PER_OBJECT as usize)
                .for_each(|start| self.send("PUT", job, &from(start)));
        }

        fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
            let mut rows = read_files(&job.dir.join(part));
            rows.sort_by_key(|row| row.n);
            rows
        }
    }

    #[test]
    fn a_job_without_a_disk_that_reads_a_bucket_survives_kills_everywhere() -> Checked {
        let mut harness = Harness::new(Inbox::start());
        harness.has_no_disk = true;
        harness.kill_everywhere(Api::Named)
    }

    #[test]
    fn slow_a_named_job_survives_kills_everywhere() -> Checked {
        Bucket::start().kill_everywhere(Api::Named)
    }

    #[test]
    fn slow_the_other_apis_survive_kills_and_a_job_survives_changes() -> Checked {
        let mut harness = Bucket::start();
        harness.catches_broken_sinks();
        harness.kill_each(&[Api::Engine, Api::Half])?;
        if is_campaign() {
            harness.kill_composite()?;
        }
        harness.survives_changes()
    }

    #[test]
    fn slow_jobs_survive_kills_of_the_store() -> Checked {
        let mut harness = Bucket::start();
        for api in [Api::Named].into_iter().chain(is_campaign().then_some(Api::Engine)) {
            let mut case = harness.case(api);
            for point in ["out.PutPart", "decided", "out.Reveal.1"] {
                case.inject_at(point, 2, Fault::KillServer(0))?;
            }
            case.verify()?;
        }
        Ok(())
    }
}
