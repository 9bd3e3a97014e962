//! Tests of parsing and reloading `token_file`, and of issuing and authenticating tokens.

use std::fs;

use ratified_protocol::{RequestedAccess, encode_token};

use super::{token_file::token_hash_hex, *};

/// Returns a well-formed token. Different numbers give different tokens.
fn token(number: u8) -> String {
    encode_token(&[number; 32])
}

fn hash(number: u8) -> String {
    token_hash_hex(&token(number))
}

fn parse(text: &str) -> Result<TokenFile, String> {
    TokenFile::parse(text.as_bytes())
}

#[test]
fn token_is_looked_up_by_its_hash() {
    // The same as `printf %s "$TOKEN" | sha256sum`.
    assert_eq!(hash(7), "8990306afbddd0cd57b6e3a2b51c8fbbf4ffdcdd3376fe00d6c0442aa4afb5b6");
    let token_file =
        parse(&format!("[[token]]\nname = \"a\"\nsha256 = [\"{}\", \"{}\"]\nread = [\"x\"]", hash(1), hash(2)));
    let token_file = token_file.unwrap();
    for (number, is_known) in [(1, true), (2, true), (3, false)] {
        assert_eq!(token_file.caller_by_token(token(number).as_bytes()).is_some(), is_known, "{number}");
    }
    assert!(token_file.caller_by_token(b"").is_none() && token_file.caller_by_token(&[0; 32]).is_none());
    let caller = token_file.caller_by_token(token(1).as_bytes()).unwrap();
    assert!(caller.permissions().check(RequestedAccess::Read(&"x".parse().unwrap())).is_ok());
    assert_eq!(caller.who_am_i().name, Some("a".parse().unwrap()));
}

#[test]
fn parse_errors_name_the_line_and_field() {
    let valid_hash = hash(1);
    let entry = |rest: &str| format!("[[token]]\nname = \"a\"\nsha256 = [\"{valid_hash}\"]\n{rest}");
    let five_hashes = vec![format!("\"{valid_hash}\""); 5].join(",");
    let patterns = vec!["\"a\""; 101].join(",");
    for (text, expected) in [
        (String::new(), "the file has no entries; add at least one [[token]] or [[certificate]]"),
        ("[[token]\n".to_owned(), "line 1: TOML: "),
        (entry("read = [\"orders*\"]"), "line 4: token[0].read[0]: must be a name, a prefix that ends in one of"),
        (entry("\nwrite = [\"a\", \"b/c\"]"), "line 5: token[0].write[1]: must be a name, a prefix"),
        (entry("reed = [\"a\"]"), "line 4: token[0].reed: unknown field `reed`, expected one of `name`, `sha256`"),
        (entry("expires = 2027-01-31T00:00:00+01:00"), "line 4: token[0].expires: must be a UTC time"),
        (entry("expires = 2027-01-31"), "line 4: token[0].expires: must be a UTC time"),
        (
            entry("requests_per_second = 0"),
            "line 4: token[0].requests_per_second: invalid value: integer `0`, expected a nonzero u32",
        ),
        (entry("metrics = 1"), "line 4: token[0].metrics: invalid type: integer `1`, expected a boolean"),
        (entry(&format!("read = [{patterns}]")), "line 1: token[0]: read: takes at most 100 patterns, not 101"),
        ("[[token]]\nname = \"a\"\n".to_owned(), "line 1: token[0]: sha256: takes 1..=4 hashes, not 0"),
        ("[[token]]\nname = \"a b\"\nsha256 = []".to_owned(), "line 2: token[0].name: must be 1..=200 characters"),
        ("[[token]]\nname = \"a\"\nsha256 = []".to_owned(), "line 1: token[0]: sha256: takes 1..=4 hashes, not 0"),
        (
            format!("[[token]]\nname = \"a\"\nsha256 = [{five_hashes}]"),
            "line 1: token[0]: sha256: takes 1..=4 hashes, not 5",
        ),
        (format!("{}\n{}", entry(""), entry("")), "line 5: token[1]: name: a is already used by token[0]"),
        (
            format!("{}\n{}", entry(""), entry("").replace("\"a\"", "\"b\"")),
            "line 5: token[1]: sha256: duplicate value; each may appear only once in the file",
        ),
        ("[[tokens]]\n".to_owned(), "line 1: tokens: unknown field `tokens`"),
        ("[[certificate]]\nname = \"a\"".to_owned(), "line 1: certificate[0]: requires exactly one of uri and dns"),
        (
            "[[certificate]]\nname = \"a\"\nuri = \"a:b\"\ndns = \"a\"".to_owned(),
            "line 1: certificate[0]: requires exactly one of uri and dns",
        ),
        (
            format!("[[certificate]]\nname = \"a\"\nuri = \"a:b\"\nsha256 = [\"{valid_hash}\"]"),
            "line 1: certificate[0]: sha256: only allowed in a [[token]] entry",
        ),
        (entry("dns = \"a.example\""), "line 1: token[0]: uri, dns: only allowed in a [[certificate]] entry"),
        (
            "[[certificate]]\nname = \"a\"\ndns = \"x\"\n[[certificate]]\nname = \"b\"\ndns = \"X\"".to_owned(),
            "line 4: certificate[1]: dns: duplicate value; each may appear only once in the file",
        ),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.starts_with(expected), "{text}\n{error}\n{expected}");
    }
}

#[test]
fn parse_errors_never_contain_a_token() {
    let secret = token(5);
    for text in [
        format!("[[token]]\nname = \"a\"\nsha256 = [\"{secret}\"]"),
        format!("[[token]]\nname = \"a\"\nsha256 = \"{secret}\""),
        format!("[[token]]\nname = \"{secret}\""),
        format!("[[token]]\n{secret} = 1"),
        format!("{secret} = 1"),
        format!("[[token]]\nname = \"a\"\nmetrics = \"{secret}\""),
        secret.clone(),
    ] {
        let error = parse(&text).unwrap_err();
        // Skip the token's fixed prefix, which a message may show.
        assert!(!error.contains(&secret[5..]), "{error}");
    }
}

#[test]
fn failed_reload_keeps_the_previous_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens.toml");
    let write = |number: u8| {
        fs::write(&file, format!("[[token]]\nname = \"a\"\nsha256 = [\"{}\"]", hash(number))).unwrap();
    };
    write(1);
    let config = Config { token_file: Some(file.clone()), ..Config::default() };
    let authenticator = Authenticator::load(&config).unwrap();
    let is_accepted = |number: u8| {
        authenticator
            .authenticate_token(Some(format!("Bearer {}", token(number)).as_bytes()), || WallTime::from_unix_millis(0))
            .is_ok()
    };
    assert_eq!(authenticator.reload(), Ok(Reloaded::Unchanged));
    for broken in ["", "[[token]]", "x"] {
        fs::write(&file, broken).unwrap();
        assert!(authenticator.reload().unwrap_err().starts_with(&format!("{}: ", file.display())), "{broken}");
        assert!(is_accepted(1));
    }
    fs::remove_file(&file).unwrap();
    assert!(authenticator.reload().is_err() && is_accepted(1));
    write(2);
    assert_eq!(authenticator.reload(), Ok(Reloaded::Changed));
    assert!(is_accepted(2) && !is_accepted(1), "a removed token must be rejected");
}

#[test]
fn authentication_requires_a_complete_unexpired_bearer_token() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens.toml");
    let text = format!("[[token]]\nname = \"a\"\nsha256 = [\"{}\"]\nexpires = 1970-01-01T00:00:01Z", hash(1));
    fs::write(&file, text).unwrap();
    let authenticator = Authenticator::load(&Config { token_file: Some(file), ..Config::default() }).unwrap();
    let error_at = |millis: u64, authorization: &str| {
        authenticator.authenticate_token(Some(authorization.as_bytes()), || WallTime::from_unix_millis(millis)).err()
    };
    let bearer = format!("bearer {}", token(1));
    assert_eq!(error_at(999, &bearer), None);
    assert_eq!(
        error_at(1000, &bearer),
        Some(AuthError::InvalidCredential("the token has expired; request a new one from the operator"))
    );
    assert_eq!(
        error_at(0, &format!("Bearer {}", token(2))),
        Some(AuthError::InvalidCredential("unknown token; check that its hash is in this coordinator's token_file"))
    );
    for wrong in [bearer[..bearer.len() - 1].to_owned(), format!("{bearer} "), "Bearer ".to_owned()] {
        let expected = AuthError::InvalidCredential("malformed token; check that it was copied completely");
        assert_eq!(error_at(0, &wrong), Some(expected), "{wrong}");
    }
    for wrong in [token(1), format!("Basic {}", token(1)), String::new()] {
        assert_eq!(
            error_at(0, &wrong),
            Some(AuthError::InvalidCredential("Authorization: must be `Bearer` and a token")),
            "{wrong}"
        );
    }
    assert_eq!(
        authenticator.authenticate_token(None, || WallTime::from_unix_millis(0)).err(),
        Some(AuthError::MissingCredential)
    );
}

#[test]
fn issued_token_matches_its_entry_and_its_file_is_private() {
    use std::os::unix::fs::MetadataExt as _;
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("orders.token");
    let entry = issue_token(&"orders".parse().unwrap(), &out).unwrap();
    let written = fs::read_to_string(&out).unwrap();
    let token = written.strip_suffix('\n').unwrap();
    assert_eq!(check_token(token), Ok(()));
    assert_eq!(fs::metadata(&out).unwrap().mode() & 0o777, 0o600);
    let caller = parse(&entry).unwrap().caller_by_token(token.as_bytes()).unwrap();
    for (client, may_write) in [("orders", true), ("orders.7", true), ("orders2", false)] {
        assert_eq!(
            caller.permissions().check(RequestedAccess::Write(&client.parse().unwrap())).is_ok(),
            may_write,
            "{client}"
        );
    }
    assert!(issue_token(&"orders".parse().unwrap(), &out).is_err(), "an existing token file must not be overwritten");
    assert_eq!(fs::read_to_string(&out).unwrap(), written);
}
