//! Removes credentials from a text that is stored or shown, and limits its length. No I/O.

use crate::beginning::beginning;

const MASK: &str = "***";
/// A field is masked if its name ends with one of these.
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

/// Masks the login and the query values of URLs, bearer tokens, and the values of fields such as `password` or `access_token`.
pub(crate) fn without_credentials(text: &str) -> String {
    let text: String = text.split_inclusive(char::is_whitespace).map(mask_urls).collect();
    // This keeps all byte offsets.
    let lowercase = text.to_ascii_lowercase();
    let mut masked = String::new();
    let mut copied = 0;
    for (at, _) in text.match_indices(['=', ':', ' ']) {
        if at < copied {
            continue;
        }
        let (before, rest) = lowercase.split_at(at);
        if let Some((skipped, length)) = secret_after(before, rest) {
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
    let value = rest.get(1..)?.trim_start_matches([' ', '\\']).trim_start_matches("some(");
    if let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) {
        let quoted = value.get(1..)?;
        return Some((rest.len() - quoted.len(), quoted.find(quote).unwrap_or(quoted.len())));
    }
    let value = value.trim_start_matches("bearer ").trim_start_matches("basic ").trim_start_matches("token ");
    let length = value.find(|next: char| next.is_whitespace() || "&,;)}\"".contains(next)).unwrap_or(value.len());
    (length > 0).then_some((rest.len() - value.len(), length))
}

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

/// Cuts the middle of a long text, because an error ends with its remedy.
pub(crate) fn shortened(text: &str, max_bytes: usize) -> String {
    const GAP: &str = " [...] ";
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let half = max_bytes.saturating_sub(GAP.len()) / 2;
    let end = (text.len() - half..).find_map(|start| text.get(start..)).unwrap_or_default();
    format!("{}{GAP}{end}", beginning(text, half))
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
        ] {
            assert_eq!(without_credentials(text), expected);
        }
    }

    #[test]
    fn a_long_text_keeps_both_ends() {
        assert_eq!(shortened(&format!("cause {} remedy", "é".repeat(99)), 25), "cause é [...] é remedy");
        assert_eq!(shortened("short", 25), "short");
    }
}
