//! Parses an archive location, which is either a URL or a directory path.
//!
//! Only text that is unmistakably a path counts as one. If a mistyped bucket URL became a directory, the backup would silently be on the
//! same disk as the data that it should protect.

use std::io;
use std::path::{Component, Path, PathBuf};

use url::Url;

/// The accepted forms of an archive location, as a hint for error messages.
pub const LOCATION_HINT: &str = "use a URL (s3://bucket/prefix, gs://bucket/prefix, az://container/prefix, file:///absolute/path or \
    memory:), or a directory path that begins with /, ./ or ../";

/// Why an archive location is invalid. The message never quotes the location, which may contain a secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocationError {
    #[error("not a valid URL ({0}); {hint}", hint = LOCATION_HINT)]
    NotAUrl(url::ParseError),
    #[error(
        "a directory path can't contain `?`; to set options, use a URL such as file:///absolute/path?attempts=3"
    )]
    QueryInPath,
    #[error("cannot resolve the directory path: {0}")]
    Unresolvable(io::Error),
}

/// Parses an archive location into a URL, without validating the URL's scheme or options.
///
/// A path that begins with `/`, `./` or `../` becomes a `file:` URL. A relative path is resolved against the working directory. The
/// directory need not exist. Text that begins with `//` is rejected, because it looks like a URL that has lost its scheme.
pub fn parse_location(text: &str) -> Result<Url, LocationError> {
    let is_path = ["/", "./", "../"].iter().any(|prefix| text.starts_with(prefix)) && !text.starts_with("//");
    if !is_path {
        return Url::parse(text).map_err(LocationError::NotAUrl);
    }
    if text.contains('?') {
        return Err(LocationError::QueryInPath);
    }
    let path = resolve(Path::new(text)).map_err(LocationError::Unresolvable)?;
    Ok(Url::from_file_path(path).expect("a resolved path is absolute"))
}

/// Makes `path` absolute and removes its `..` components.
///
/// A URL parser would remove them textually, which gives the wrong directory after a symbolic link. So they are resolved here as the file
/// system resolves them, and the URL in messages names the directory that is actually used.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        if component == Component::ParentDir {
            resolved = resolved.canonicalize()?;
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The directory that `text` names, after a round trip through the text of its URL.
    fn directory(text: &str) -> PathBuf {
        let url = parse_location(text).unwrap();
        parse_location(url.as_str()).unwrap().to_file_path().unwrap()
    }

    #[test]
    fn paths_resolve_against_the_working_directory() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(parse_location("/srv/archive/").unwrap().as_str(), "file:///srv/archive");
        assert_eq!(directory("./archive"), here.join("archive"));
        assert_eq!(directory("../a/./b"), here.parent().unwrap().join("a/b"));
    }

    #[test]
    fn url_metacharacters_in_a_path_are_literal() {
        for path in ["/srv/my archive", "/srv/100%25", "/srv/#1", "/srv/a:b@c", "/srv/\u{e9}t\u{e9}"] {
            assert_eq!(directory(path), Path::new(path));
        }
    }

    #[test]
    fn parent_of_a_symbolic_link_is_that_of_its_target() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        std::fs::create_dir_all(root.join("disk/data")).unwrap();
        std::os::unix::fs::symlink(root.join("disk/data"), root.join("link")).unwrap();
        assert_eq!(directory(&format!("{}/link/../archive", root.display())), root.join("disk/archive"));
        let missing = parse_location(&format!("{}/missing/../archive", root.display()));
        assert!(matches!(missing, Err(LocationError::Unresolvable(_))), "{missing:?}");
    }

    #[test]
    fn ambiguous_text_is_never_a_directory() {
        for text in
            ["my-bucket", "bucket/prefix", "s3//bucket", "://bucket", "//bucket", "~/a", ".", "..", ".a", ""]
        {
            assert!(matches!(parse_location(text), Err(LocationError::NotAUrl(_))), "{text}");
        }
        assert_eq!(parse_location("s3:/bucket").unwrap().scheme(), "s3");
        assert!(matches!(parse_location("/bucket?region=eu-1"), Err(LocationError::QueryInPath)));
    }
}
