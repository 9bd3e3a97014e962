use std::fs;

use ratified_servers::Authority;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;

struct Scene {
    directory: TempDir,
    authority: Authority,
    config: Config,
}

impl Scene {
    fn new() -> Self {
        let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new("ca"));
        let own = authority.issue(directory.path(), "own", &["127.0.0.1", "ratifyd.example"]);
        let config = Config { tls_certificate: Some(own.certificate), tls_key: Some(own.key), ..Config::default() };
        Self { directory, authority, config }
    }

    /// What is wrong with a key whose file says this.
    fn problem(&self, text: &str, name: fn(&mut Config) -> &mut Option<PathBuf>) -> String {
        let mut config = self.config.clone();
        let file = self.directory.path().join("broken");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        *name(&mut config) = Some(file.clone());
        let problem = ServerTls::load(&config).unwrap_err().to_string();
        problem.replace(&file.display().to_string(), "FILE")
    }
}

#[test]
fn what_is_wrong_with_a_file_is_said_with_its_key() {
    let scene = Scene::new();
    let other = scene.authority.issue(scene.directory.path(), "other", &["127.0.0.1"]);
    let key = fs::read_to_string(&other.key).unwrap();
    let nothing = scene.problem("", |c| &mut c.tls_certificate);
    assert!(nothing.contains("tls_certificate: FILE: the file contains no PEM certificate"), "{nothing}");
    let none = scene.problem("x", |c| &mut c.tls_key);
    assert!(none.contains("tls_key: FILE: "), "{none}");
    let of_another = scene.problem(&key, |c| &mut c.tls_key);
    assert!(of_another.contains("tls_key: FILE: "), "{of_another}");
    let secret = key.lines().nth(1).unwrap();
    assert!(!of_another.contains(secret) && !none.contains(secret));
    fs::set_permissions(&other.key, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let open = ServerTls::load(&Config { tls_key: Some(other.key), ..scene.config.clone() }).unwrap_err().to_string();
    assert!(open.contains("the file is accessible to other users; run chmod 600"), "{open}");
}

#[test]
fn the_certificate_tells_its_names_and_its_end() {
    let tls = ServerTls::load(&Scene::new().config).unwrap().unwrap();
    assert!(tls.has_name("ratifyd.example") && !tls.has_name("own"), "the common name is no name");
    assert_eq!(tls.certificate_expiry(), Some(2_524_608_000));
}

#[test]
fn half_of_an_exchange_changes_nothing() {
    let scene = Scene::new();
    let tls = ServerTls::load(&scene.config).unwrap().unwrap();
    assert_eq!(tls.reload(), Ok(Reloaded::Unchanged));
    let next = scene.authority.issue(scene.directory.path(), "next", &["next.example"]);
    let (certificate, key) = (scene.config.tls_certificate.as_ref().unwrap(), scene.config.tls_key.as_ref().unwrap());
    fs::copy(&next.certificate, certificate).unwrap();
    assert!(tls.reload().unwrap_err().starts_with("tls_key: "));
    assert!(tls.has_name("ratifyd.example"));
    fs::copy(&next.key, key).unwrap();
    assert_eq!(tls.reload(), Ok(Reloaded::Changed));
    assert!(tls.has_name("next.example") && !tls.has_name("ratifyd.example"));
}

/// The clock stands still but for what is waited for.
#[tokio::test(start_paused = true)]
async fn a_caller_that_says_nothing_is_given_up() {
    let tls = ServerTls::load(&Scene::new().config).unwrap().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let began = tokio::time::Instant::now();
    let given_up = tls.accept(listener.accept().await.unwrap().0).await.err().unwrap();
    assert_eq!((given_up.kind(), began.elapsed().as_secs()), (std::io::ErrorKind::TimedOut, 10));
}
