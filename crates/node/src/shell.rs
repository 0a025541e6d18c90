//! Quotes the arguments of commands that users copy into a shell.

/// One argument, quoted if necessary.
pub fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:@%+=,".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// An archive's URL with the parameters that locate it, but without secrets.
pub fn archive(url: &str) -> String {
    quoted(&duramen_archive::without_secrets(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_url_keeps_its_location_and_drops_secrets() {
        let url = "s3://acme/prod?endpoint=http://127.0.0.1:9000&path_style=true&secret_access_key=x";
        assert_eq!(archive(url), "'s3://acme/prod?endpoint=http://127.0.0.1:9000&path_style=true'");
        assert_eq!(archive("s3://acme/prod"), "s3://acme/prod");
    }
}
