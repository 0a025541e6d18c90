//! The file in which contexts are stored.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Context, ContextName};
use crate::connection::Environment;
use crate::error::CommandError;

/// The contents of the file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The context that commands use by default.
    pub current: Option<ContextName>,
    #[serde(default)]
    pub contexts: BTreeMap<ContextName, Context>,
}

impl Contexts {
    pub fn get(&self, name: &ContextName) -> Result<&Context, CommandError> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<_> = self.contexts.keys().map(ToString::to_string).collect();
            let advice = match names.is_empty() {
                true => "save it with `duramenctl context add`".to_owned(),
                false => format!("use one of the saved contexts: {}", names.join(", ")),
            };
            CommandError::usage(format!("context {name} does not exist"), advice)
        })
    }
}

/// The location of `contexts.toml`, which is unknown if the user has no home directory.
#[derive(Debug)]
pub struct ContextFile(Option<PathBuf>);

impl ContextFile {
    pub fn locate(environment: Environment<'_>) -> Self {
        // The XDG Base Directory Specification says to ignore a relative path.
        let directory = |name| environment(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
        Self(base.map(|base| base.join("duramen/contexts.toml")))
    }

    /// Reads the contexts. There are none if the file is missing, or if its directory is inaccessible, as is common under `sudo -u`.
    pub fn load(&self) -> Result<Contexts, CommandError> {
        let Some(path) = self.0.as_deref().filter(|path| path.exists()) else {
            return Ok(Contexts::default());
        };
        let invalid = |reason: String| {
            let what = format!("can't load the contexts from {}: {reason}", path.display());
            CommandError::usage(what, "fix or delete that file")
        };
        let text = duramen_client::text::read_small(path).map_err(|error| invalid(error.to_string()))?;
        // The parser's full message quotes the line, which could contain a secret.
        let saved: Contexts = toml::from_str(&text).map_err(|error| {
            let start = error.span().map_or(0, |span| span.start);
            let line = text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1;
            invalid(format!("line {line}: {}", error.message()))
        })?;
        if let Some(name) = saved.current.as_ref().filter(|name| !saved.contexts.contains_key(name)) {
            return Err(invalid(format!("the current context, {name}, is not defined")));
        }
        Ok(saved)
    }

    /// Applies `change` and saves the result. Concurrent updates wait for each other. After an error, the file is unchanged.
    pub fn update<T>(
        &self,
        change: impl FnOnce(&mut Contexts) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let Some(path) = &self.0 else {
            let what = "can't save contexts, because the home directory is unknown";
            return Err(CommandError::usage(what, "set HOME or XDG_CONFIG_HOME to an absolute path"));
        };
        let failed = |error: io::Error| {
            let what = format!("can't save the contexts to {}: {error}", path.display());
            CommandError::failed("output", what, "make its directory writable, or set XDG_CONFIG_HOME")
        };
        // If the file is a symbolic link, replace its target and keep the link.
        let target = fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let directory = target.parent().expect("the path ends with a file name");
        let lock = lock(directory).map_err(failed)?;
        let mut saved = self.load()?;
        let result = change(&mut saved)?;
        replace(&target, directory, &saved).map_err(failed)?;
        // Make the rename survive a power cut. The change is already visible, so a file system that can't do this is not an error.
        let _ = lock.sync_all();
        Ok(result)
    }
}

/// Creates the directory if necessary, and locks it until the returned handle is dropped.
fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let handle = File::open(directory)?;
    // Some network file systems can't lock a directory. Updates are still atomic there, and the last one wins.
    let _ = handle.lock();
    Ok(handle)
}

/// Replaces the file atomically.
fn replace(path: &Path, directory: &Path, saved: &Contexts) -> io::Result<()> {
    // A temporary file has mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(toml::to_string(saved).map_err(io::Error::other)?.as_bytes())?;
    // Without this, a power cut after the rename could leave an empty file.
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(file: &ContextFile, name: &str) {
        let url = "http://127.0.0.1:1".to_owned();
        let context = Context {
            endpoint: url.clone(),
            admin: url,
            token_file: None,
            ca: None,
            cert: None,
            cert_key: None,
            tenant: None,
        };
        file.update(|saved| Ok(saved.contexts.insert(name.parse().unwrap(), context))).unwrap();
    }

    #[test]
    fn location_follows_the_xdg_specification() {
        for (xdg, home, expected) in [
            (Some("/x"), Some("/h"), Some("/x/duramen/contexts.toml")),
            (Some("x"), Some("/h"), Some("/h/.config/duramen/contexts.toml")),
            (None, Some("/h"), Some("/h/.config/duramen/contexts.toml")),
            (None, None, None),
        ] {
            let file =
                ContextFile::locate(&|name| if name == "HOME" { home } else { xdg }.map(str::to_owned));
            assert_eq!(file.0.as_deref(), expected.map(Path::new));
        }
        assert_eq!(ContextFile(None).load().unwrap(), Contexts::default());
    }

    #[test]
    fn concurrent_updates_are_all_saved() {
        let directory = tempfile::tempdir().unwrap();
        let file = &ContextFile(Some(directory.path().join("duramen/contexts.toml")));
        std::thread::scope(|scope| {
            for number in 0..8 {
                scope.spawn(move || add(file, &format!("c.{number}")));
            }
        });
        assert_eq!(file.load().unwrap().contexts.len(), 8);
        assert_eq!(fs::read_dir(directory.path().join("duramen")).unwrap().count(), 1);
    }

    #[test]
    fn update_keeps_a_symbolic_link() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let target = directory.path().join("target");
        File::create(&target).unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        add(&ContextFile(Some(link.clone())), "a");
        assert!(link.is_symlink());
        assert_eq!(ContextFile(Some(target)).load().unwrap().contexts.len(), 1);
    }

    #[test]
    fn invalid_file_is_reported_with_its_path_and_cause() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("contexts.toml");
        for (text, facts) in [
            ("\n[contexts", &["line 2"][..]),
            ("curent = 'a'", &["line 1", "curent"]),
            ("[contexts.a]\nendpoint = 'a'\nadmin = 'a'\ntoken = 'hunter2'", &["line 4", "`token`"]),
            ("[contexts.a]\nendpoint = 'a'", &["`admin`"]),
            ("current = 'gone'", &["gone"]),
        ] {
            File::create(&path).unwrap().write_all(text.as_bytes()).unwrap();
            let message = ContextFile(Some(path.clone())).load().unwrap_err().to_string();
            assert!(message.contains(path.to_str().unwrap()) && !message.contains("hunter2"), "{message}");
            assert!(facts.iter().all(|fact| message.contains(fact)), "{message}");
        }
    }
}
