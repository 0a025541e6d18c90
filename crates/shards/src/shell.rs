//! Quotes the arguments of commands that users copy into a shell.

pub use duramen_text::shell::quoted;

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
