//! One broker for all tests of a run.

use std::{path::PathBuf, process::Command};

use super::{Kafka, LIGHT_JVM, LOGIN, Node, jars};
use crate::{
    program::target,
    shared::{self, Detached},
};

impl Kafka {
    /// The broker that the tests of this run share. It cannot be killed or paused, and topic names must be unique.
    ///
    /// It is set up like a hosted service: it has the topic policy in `HostedPolicy.java`, and its login listener
    /// accepts unsigned OAUTHBEARER tokens, whose subjects need [ACLs](Self::allow).
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn shared() -> Self {
        let (dir, ports) = shared::join("kafka", start);
        let [client, controller, behind_proxy, proxy, login] = ports.try_into().unwrap();
        let node = Node { client, controller, behind_proxy, proxy, login, child: None };
        Self { dir, cluster_id: String::new(), settings: Vec::new(), jvm: &LIGHT_JVM, nodes: vec![node] }
    }
}

fn start() -> Detached {
    let mut javac = Command::new("javac");
    javac.args(LIGHT_JVM.map(|option| format!("-J{option}"))).args(["-proc:none", "-cp"]).arg(jars().join("*"));
    javac.arg("-d").arg(plugins()).arg(concat!(env!("CARGO_MANIFEST_DIR"), "/kafka/HostedPolicy.java"));
    assert!(javac.status().expect("javac is installed").success());
    let settings = [
        "create.topic.policy.class.name=HostedPolicy",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        &format!("super.users=User:ANONYMOUS;User:{}", LOGIN[0]),
        "sasl.enabled.mechanisms=PLAIN,OAUTHBEARER",
        "listener.name.login.oauthbearer.sasl.jaas.config=\
         org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
         unsecuredLoginStringClaim_sub=\"broker\";",
        // Ends a session when its token expires.
        "listener.name.login.oauthbearer.connections.max.reauth.ms=3600000",
        "log.cleaner.backoff.ms=500",
        // No other broker could take over, so a late heartbeat on a busy machine should not fence this one.
        "broker.session.timeout.ms=60000",
    ];
    let mut kafka = Kafka::start_with(1, &settings);
    let Node { client, controller, behind_proxy, proxy, login, .. } = kafka.nodes[0];
    let id = kafka.nodes[0].id();
    // Without nodes, dropping `kafka` leaves the broker running.
    kafka.nodes.clear();
    Detached { id, dir: kafka.dir.keep(), ports: vec![client, controller, behind_proxy, proxy, login] }
}

/// The compiled policy, on the class path of every broker.
pub(super) fn plugins() -> PathBuf {
    std::path::absolute(target().join("shared-kafka/classes")).unwrap()
}
