//! Masks the credentials in a text that is stored or shown, such as an error, a cursor or a configuration value.
//!
//! URLs are not parsed with the `url` crate, because a malformed URL can still contain a password.

use std::fmt::Display;

use crate::escaped::shortened;

const MASK: &str = "***";
const SECRET_NAMES: &[&str] = &[
    "password",
    "passwd",
    "pwd",
    "secret",
    "token",
    "apikey",
    "api_key",
    "api-key",
    "access_key",
    "secret_key",
    "private_key",
    "accountkey",
    "signature",
    "credential",
    "credentials",
    "authorization",
    "cookie",
    "jwt",
];

/// Masks the login and the query values of URLs, bearer tokens, and the values of fields such as `password` or
/// `access_token`. Then cuts the text to `max_bytes`. A second call changes nothing.
pub fn redacted(error: impl Display, max_bytes: usize) -> String {
    shortened(&masked(&error.to_string(), is_prose), max_bytes).into_owned()
}

/// Masks a cursor. The result is part of a dead letter's position and so of its id, which must be the same in every
/// release.
pub fn masked_cursor(cursor: &str) -> String {
    masked(cursor, |_, _| false)
}

/// Masks a configuration value that is invalid, so that the limits of a password in it are unknown. Besides what
/// [`redacted`] masks, this hides everything after `password=`, and everything between the scheme and the last `@`.
pub fn masked_setting(value: &str) -> String {
    const NAME: &str = "password";
    let is_assigned = |start: &usize| value.split_at(start + NAME.len()).1.trim_start().starts_with('=');
    let mut text = match value.match_indices(NAME).map(|(start, _)| start).find(is_assigned) {
        Some(start) => format!("{}{NAME}={MASK}", value.split_at(start).0),
        None => value.to_owned(),
    };
    if let Some(first_at) = text.find('@')
        && let Some(last_at) = text.rfind('@')
    {
        // A password may contain `@` and `://`, so the scheme must end before the first `@`.
        let login_start = match text.split_at(first_at).0.find("://") {
            Some(scheme_end) => scheme_end + "://".len(),
            // Keep the opening quote of a TOML string.
            None if text.starts_with('"') => 1,
            None => 0,
        };
        text.replace_range(login_start..last_at, MASK);
    }
    masked(&text, is_prose)
}

/// Whether the name before a separator only looks like a field, as in `/run/token: not found` or `Credential::token`.
fn is_prose(before: &str, rest: &str) -> bool {
    let name = before.trim_end_matches(['"', '\'']);
    let is_file = || name.trim_end_matches(|last: char| last.is_alphanumeric() || "_-.".contains(last)).ends_with('/');
    // An operator must be able to copy `seek --to TOPIC:0=7`, whatever the topic's name.
    let is_offset =
        || rest.get(1..).and_then(|rest| rest.split_once('=')).is_some_and(|(number, _)| number.parse::<u16>().is_ok());
    match rest.starts_with(' ') {
        // The next word is not a token in "OAUTHBEARER needs a bearer token".
        true => before.ends_with("oauthbearer") || before.ends_with(" a bearer"),
        false => rest.starts_with("::") || is_offset() || (rest.starts_with(": ") && is_file()),
    }
}

/// Masks URLs, and then each secret that follows a separator (`=`, `:` or a space). `is_exempt` gets the lower-case
/// text before the separator and the text from it on, and returns `true` to leave that value unmasked.
fn masked(text: &str, is_exempt: fn(&str, &str) -> bool) -> String {
    let text: String = text.split_inclusive(char::is_whitespace).map(mask_urls).collect();
    // ASCII lower-casing keeps all byte offsets, so they apply to `text` too.
    let lowercase = text.to_ascii_lowercase();
    let mut masked = String::new();
    let mut copied = 0;
    for (at, _) in text.match_indices(['=', ':', ' ']) {
        if at < copied {
            continue;
        }
        let (before, rest) = lowercase.split_at(at);
        if let Some((skipped, length)) = secret_after(before, rest).filter(|_| !is_exempt(before, rest)) {
            masked += text.get(copied..at + skipped).unwrap_or_default();
            masked += MASK;
            copied = at + skipped + length;
        }
    }
    masked + text.get(copied..).unwrap_or_default()
}

/// The offset and the length of a secret in `rest`, which starts with a separator.
fn secret_after(before: &str, rest: &str) -> Option<(usize, usize)> {
    let name = before.trim_end_matches(['"', '\'', '\\', ' ']);
    let is_secret = match rest.starts_with(' ') {
        true => before.ends_with("bearer"),
        false => SECRET_NAMES.iter().any(|secret| name.ends_with(secret)),
    };
    if !is_secret {
        return None;
    }
    // `some(` starts the `Debug` form of an option, as in `secret: Some("abc")`.
    let value = rest.get(1..)?.trim_start_matches([' ', '\\']).trim_start_matches("some(");
    if let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) {
        let quoted = value.get(1..)?;
        return Some((rest.len() - quoted.len(), quoted.find(quote).unwrap_or(quoted.len())));
    }
    // The scheme of an `Authorization` value stays visible.
    let value = value.trim_start_matches("bearer ").trim_start_matches("basic ").trim_start_matches("token ");
    let length = value.find(|next: char| next.is_whitespace() || "&,;)}\"".contains(next)).unwrap_or(value.len());
    (length > 0).then_some((rest.len() - value.len(), length))
}

/// Masks the login and the query values of each URL in `word`. Punctuation after a URL is kept.
fn mask_urls(word: &str) -> String {
    let mut parts = word.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        masked += "://";
        let (mut url, rest) =
            part.split_at(part.find(|next: char| next.is_whitespace() || next == '"').unwrap_or(part.len()));
        // An `@` in the query belongs to a value, but an unescaped password may contain a question mark.
        let query_start = url.find('?').filter(|start| url.find('/').is_some_and(|path| path < *start));
        if let Some(login_end) = url.split_at(query_start.unwrap_or(url.len())).0.rfind('@') {
            masked += MASK;
            url = url.split_at(login_end).1;
        }
        let (url, punctuation) = url.split_at(url.trim_end_matches([')', ':', ';', ',', '.']).len());
        match url.split_once('?') {
            Some((address, query)) => {
                let mask =
                    |pair: &str| pair.split_once('=').map_or(MASK.to_owned(), |(name, _)| format!("{name}={MASK}"));
                masked += &format!("{address}?{}", Vec::from_iter(query.split('&').map(mask)).join("&"));
            }
            None => masked += url,
        }
        masked += punctuation;
        masked += rest;
    }
    masked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked_and_other_text_stays() {
        for (text, expected) in [
            (
                "cannot reach postgres://job:p@s/s@db:5432/shop: refused",
                "cannot reach postgres://***@db:5432/shop: refused",
            ),
            ("for url (https://api.test/v1?key=abc&to=a@b): 401", "for url (https://api.test/v1?key=***&to=***): 401"),
            ("Authorization: Bearer abc.def was rejected", "Authorization: Bearer *** was rejected"),
            ("sent Bearer abc", "sent Bearer ***"),
            ("host=db password='a b' user=job", "host=db password='***' user=job"),
            (r#"{"accessToken":"ä b","page":7}"#, r#"{"accessToken":"***","page":7}"#),
            (r#"Login { secret: Some("abc") }"#, r#"Login { secret: Some("***") }"#),
            ("the token has expired; Key (id)=(7) exists: é", "the token has expired; Key (id)=(7) exists: é"),
            ("token=", "token="),
            ("HTTP/1.1\\r\\nX-Api-Key: abc", "HTTP/1.1\\r\\nX-Api-Key: ***"),
            ("GET /v1/token=abc", "GET /v1/token=***"),
        ] {
            assert_eq!(redacted(text, 200), expected);
            assert_eq!(redacted(expected, 200), expected);
            assert_eq!(masked_cursor(text), expected);
        }
    }

    #[test]
    fn prose_is_masked_only_in_a_cursor() {
        for (text, cursor) in [
            ("/run/api.token: No such file", "/run/api.token: *** such file"),
            ("seek --to refresh_token:0=7", "seek --to refresh_token:***"),
            ("use Credential::token_file", "use Credential:***"),
            ("OAUTHBEARER needs a bearer token", "OAUTHBEARER *** a bearer ***"),
        ] {
            assert_eq!(redacted(text, 200), text);
            assert_eq!(masked_cursor(text), cursor);
        }
    }

    #[test]
    fn a_malformed_setting_shows_no_part_of_its_password() {
        for (value, expected) in [
            ("me:a b@host", "***@host"),
            ("\"me:a@b://c@host\"", "\"***@host\""),
            ("http://me:a \"b@host?key=c", "http://***@host?key=***"),
            ("host=db password = a@b c", "host=db password=***"),
        ] {
            assert_eq!(masked_setting(value), expected);
        }
    }

    #[test]
    fn a_cut_never_separates_a_secret_from_its_name() {
        assert_eq!(redacted(format!("failed with password={}", "s".repeat(99)), 25), "failed with password=***");
    }

    #[test]
    fn a_long_text_keeps_both_ends() {
        assert_eq!(redacted(format!("cause {} remedy", "é".repeat(99)), 25), "cause é [...] é remedy");
        assert_eq!(redacted("short", 25), "short");
    }
}
