//! Forwarding between nodes that authenticate each other by certificate. A forwarded request runs with the original
//! caller's permissions, and only a peer may name that caller in `Ratified-Caller`.

use std::{ffi::OsString, fs, path::Path, sync::Arc};

use ratified_coordinator::{Coordinator, Handle, spi::Sources};
use ratified_servers::{Authority, Etcd, authority::Identity, process::wait_for};
use reqwest::{Client, Method};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

const TOKEN_FILE: &str = "[[certificate]]\nname = \"job\"\ndns = \"job.example\"\nwrite = [\"*\"]\n";

/// In-process nodes, and the authority that signs every certificate.
struct TlsCluster {
    runtime: Runtime,
    nodes: Vec<Handle>,
    authority: Authority,
}

/// Starts a node with its own certificate for `name`.
async fn start_node(dir: &Path, authority: &Authority, etcd: &Etcd, name: &str) -> Handle {
    let identity = authority.issue(dir, name, &["127.0.0.1", name]);
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let settings = [
        ("listen", "127.0.0.1:0".to_owned()),
        ("store", "etcd".to_owned()),
        ("etcd_endpoints", etcd.endpoints()),
        ("partitions", "2".to_owned()),
        ("rebalance_delay_seconds", "0".to_owned()),
        ("tls_certificate", path(&identity.certificate)),
        ("tls_key", path(&identity.key)),
        ("tls_client_ca", path(&dir.join("ca.pem"))),
        ("tls_client_auth", "optional".to_owned()),
        ("peers", "one.example, two.example".to_owned()),
        ("token_file", path(&dir.join("rights.toml"))),
    ];
    let flags = settings.into_iter().map(|(key, value)| (key.to_owned(), OsString::from(value))).collect();
    Coordinator::start(Sources { flags, ..Sources::default() }.resolve().unwrap()).await.unwrap()
}

impl TlsCluster {
    /// Returns an HTTP client that presents this certificate.
    fn client(&self, identity: &Identity) -> Client {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.certificate().as_bytes()).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let chain = vec![CertificateDer::from_pem_file(&identity.certificate).unwrap()];
        let key = PrivateKeyDer::from_pem_file(&identity.key).unwrap();
        let tls = builder.with_client_auth_cert(chain, key).unwrap();
        Client::builder().tls_backend_preconfigured(tls).no_proxy().build().unwrap()
    }

    /// Like [`Self::send_with_body`], with the body of an open request.
    fn send(
        &self,
        client: &Client,
        node: usize,
        method_and_path: (Method, &str),
        headers: &[(&str, &str)],
    ) -> (u16, Value) {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        self.send_with_body(client, node, method_and_path, headers, &open)
    }

    /// Sends a request to the node with this index, and returns the response's status and body.
    fn send_with_body(
        &self,
        client: &Client,
        node: usize,
        (method, path): (Method, &str),
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let url = format!("{}{path}", self.nodes[node].base_url());
        let mut request = client.request(method, url).json(body);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.runtime.block_on(async {
            let response = request.send().await.unwrap();
            (response.status().as_u16(), response.json().await.unwrap())
        })
    }
}

#[test]
fn forwarded_request_keeps_its_caller_and_only_a_peer_may_name_one() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let authority = Authority::new("ca");
    authority.write(&dir.path().join("ca.pem"));
    fs::write(dir.path().join("rights.toml"), TOKEN_FILE).unwrap();
    let [job, outsider] = ["job.example", "other.example"].map(|name| authority.issue(dir.path(), name, &[name]));
    let runtime = Runtime::new().unwrap();
    let names = ["one.example", "two.example"];
    let nodes = names.map(|name| runtime.block_on(start_node(dir.path(), &authority, &etcd, name))).into();
    let peer = Identity { certificate: dir.path().join("one.example.pem"), key: dir.path().join("one.example.key") };
    let cluster = TlsCluster { runtime, nodes, authority };
    let [job, outsider, peer] = [&job, &outsider, &peer].map(|identity| cluster.client(identity));
    let view = wait_for("each node to own a partition", || {
        let (_, view) = cluster.send(&job, 0, (Method::GET, "/v1/cluster"), &[]);
        let states: Vec<_> = view["owners"].as_array()?.iter().map(|owner| owner["state"].as_str()).collect();
        (states.contains(&Some("SERVING")) && states.contains(&Some("HELD"))).then_some(view)
    });
    // `a` and `b` are in different partitions, so each node forwards one of them.
    let open = |client: &str| (Method::POST, format!("/v1/clients/{client}/open"));
    for (node, name) in [(0, "a"), (0, "b"), (1, "a"), (1, "b")] {
        let (method, path) = open(name);
        let (status, body) = cluster.send(&job, node, (method, &path), &[]);
        assert_eq!(status, 200, "{node} {name}: {body}");
    }
    // Imitate a request that was forwarded to node 0, for the partition that it owns.
    let owner = view["owners"].as_array().unwrap().iter().find(|owner| owner["state"] == "SERVING").unwrap();
    let partition = format!("{}.{}:{}", view["clusterId"].as_str().unwrap(), owner["partition"], owner["loads"]);
    let (method, path) = open(if owner["partition"] == 0 { "a" } else { "b" });
    let forwarded =
        [("ratified-hops", "1"), ("ratified-partition", partition.as_str()), ("ratified-caller", "dns:job.example")];
    let status_of = |client: &Client, headers| cluster.send(client, 0, (method.clone(), &path), headers).0;
    assert_eq!(status_of(&outsider, &forwarded), 401, "only a peer may name the caller");
    assert_eq!(status_of(&peer, &forwarded), 200);
    assert_eq!(status_of(&peer, &forwarded[..2]), 401, "a peer has no permissions of its own");
    let with_address = [&forwarded[..], &[("ratified-caller", "addr:10.1.2.3")]].concat();
    let reopen = json!({"incarnation": "6ba7b811-9dad-41d1-80b4-00c04fd430c8"});
    let (status, opened) = cluster.send_with_body(&peer, 0, (method, &path), &with_address, &reopen);
    assert_eq!(status, 200, "{opened}");
    let txn = format!("{}/txns/0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f", path.trim_end_matches("/open"));
    let begin = json!({"epoch": opened["epoch"]});
    assert_eq!(cluster.send_with_body(&job, 1, (Method::PUT, &txn), &[], &begin).0, 201);
    let (_, stuck) = cluster.send(&job, 1, (Method::GET, "/v1/stuck"), &[]);
    assert_eq!(stuck["items"][0]["openedBy"], "job at 10.1.2.3", "{stuck}");
    let TlsCluster { runtime, nodes, .. } = cluster;
    for node in nodes {
        runtime.block_on(node.shutdown()).unwrap();
    }
}
