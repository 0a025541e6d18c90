//! Loads the configuration layers, tracks the source of each value, and collects every error.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use duramen_text::variables::{ENCRYPTION_HINT, is_unknown_encryption_variable};
use duramen_types::access::redacted_archive;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Config;
use super::archive_key::{configured_key, url_key};
use super::validate::validate;
use super::variables::{Unread, unread, variable};

pub(super) const VARIABLE_PREFIX: &str = "DURAMEN_";

/// The inputs of a configuration, in increasing order of precedence.
#[derive(Debug, Clone, Default)]
pub struct Layers {
    /// The file's path and its text.
    pub file: Option<(PathBuf, String)>,
    /// Environment variables. Those that don't look like `DURAMEN_SECTION__KEY` are ignored.
    pub environment: Vec<(String, String)>,
    /// Command-line overrides, each as the flag, the setting's key and the value.
    pub flags: Vec<(String, String, String)>,
}

/// Where a value was set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Default,
    /// A file and a 1-based line number.
    File(PathBuf, usize),
    Environment(String),
    Flag(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Environment(name) => f.write_str(name),
            Self::Flag(name) => f.write_str(name),
        }
    }
}

/// One configuration error: its location, the setting that it concerns, and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub at: Source,
    /// Empty if the error can't be attributed to a setting.
    pub key: String,
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key.as_str() {
            "" => write!(f, "{}: {}", self.at, self.message),
            key => write!(f, "{}: {key}: {}", self.at, self.message),
        }
    }
}

/// All errors in a configuration, sorted by location. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl std::error::Error for Problems {}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().enumerate() {
            let gap = if index == 0 { "" } else { "\n" };
            write!(f, "{gap}{problem}")?;
        }
        Ok(())
    }
}

/// A valid configuration and the source of each value.
#[derive(Debug, Clone)]
pub struct Loaded {
    pub config: Config,
    /// Environment variables that look like settings but are ignored, sorted by name.
    pub unread: Vec<Unread>,
    sources: BTreeMap<String, Source>,
    warnings: Vec<Problem>,
}

impl Loaded {
    /// Settings that are valid, but probably not what the operator intended.
    pub fn warnings(&self) -> &[Problem] {
        &self.warnings
    }

    /// Where the setting's value came from.
    pub fn source(&self, key: &str) -> &Source {
        self.sources.get(key).unwrap_or(&Source::Default)
    }

    /// Merges the layers and validates the result. Reports the errors of all layers at once.
    pub fn from_layers(layers: &Layers) -> Result<Self, Problems> {
        let mut loader = Loader {
            config: Config::default(),
            sources: BTreeMap::new(),
            problems: Vec::new(),
            encryption_request: None,
            warnings: Vec::new(),
        };
        if let Some((path, text)) = &layers.file {
            loader.file(path, text);
        }
        let (short, long): (Vec<_>, Vec<_>) = layers
            .environment
            .iter()
            .partition(|(name, _)| VARIABLE_ALIASES.iter().any(|(of, _)| of == name));
        // Apply the aliases first, so that the full `DURAMEN_SECTION__KEY` name takes precedence.
        for (name, value) in short.into_iter().chain(long) {
            match key_of_variable(name) {
                Some(key) => loader.variable(name, &key, value),
                None => loader.report_unknown_variable(name, value),
            }
        }
        for (flag, key, value) in &layers.flags {
            loader.set(Source::Flag(flag.clone()), key, value);
        }
        let mut loaded = loader.finish()?;
        loaded.unread = unread(&layers.environment);
        Ok(loaded)
    }
}

/// Short variable names that the other binaries use, each with the key of its setting.
///
/// `DURAMEN_BRANCH` is deliberately absent. After a restore it names the source branch of the next restore, and a node that is configured
/// with a branch rejects a data directory that belongs to another branch.
const VARIABLE_ALIASES: [(&str, &str); 1] = [("DURAMEN_ARCHIVE", "archive.url")];

/// Maps a variable to its setting's key: `DURAMEN_WAL__SEGMENT_SIZE` is `wal.segment_size`. Apart from the aliases, a variable without a
/// double underscore is not a setting.
fn key_of_variable(name: &str) -> Option<String> {
    if let Some((_, key)) = VARIABLE_ALIASES.iter().find(|(short, _)| *short == name) {
        return Some((*key).to_owned());
    }
    let (section, key) = name.strip_prefix(VARIABLE_PREFIX)?.split_once("__")?;
    Some(format!("{}.{}", section.to_ascii_lowercase(), key.to_ascii_lowercase()))
}

struct Loader {
    config: Config,
    sources: BTreeMap<String, Source>,
    problems: Vec<Problem>,
    /// The last place that named an archive key.
    encryption_request: Option<Source>,
    warnings: Vec<Problem>,
}

impl Loader {
    fn report(&mut self, at: Source, key: &str, message: impl Into<String>) {
        self.problems.push(Problem { at, key: key.to_owned(), message: message.into() });
    }

    /// Reports a variable that would name a setting if it had a second underscore, or that asks for encryption. The node must not start
    /// while ignoring a value that the operator meant to set.
    fn report_unknown_variable(&mut self, name: &str, value: &str) {
        let rest = name.strip_prefix(VARIABLE_PREFIX).unwrap_or_default();
        let meant = self.config.settings().into_iter().find_map(|setting| {
            let with_one = setting.key.replace('.', "_");
            rest.eq_ignore_ascii_case(&with_one).then(|| (setting.key, variable(setting.key)))
        });
        if let Some((key, meant)) = meant {
            let message = format!("unknown variable; use {meant}, with two underscores");
            self.report(Source::Environment(name.to_owned()), key, message);
        } else if is_unknown_encryption_variable(name, value) {
            self.report(
                Source::Environment(name.to_owned()),
                "",
                format!("unknown variable; {ENCRYPTION_HINT}"),
            );
        }
    }

    /// Sets a setting from an environment variable, without the line break that `echo` or a file from Windows leaves at its end.
    fn variable(&mut self, name: &str, key: &str, value: &str) {
        let at = Source::Environment(name.to_owned());
        let mut warn = |message| self.warnings.push(Problem { at: at.clone(), key: key.to_owned(), message });
        let mut text = value.trim_end_matches(['\r', '\n']);
        // Earlier releases kept the line break, so a node's records may be in a directory of that name.
        if text != value && Path::new(value).exists() {
            warn(format!(
                "using the existing path {value:?}, whose name ends with a line break; stop the node and rename it"
            ));
            text = value;
        }
        if key == "archive.url"
            && let (Some(before), Some(source)) = (&self.config.archive.url, self.sources.get(key))
            && archive_location(before) != archive_location(text)
        {
            let before = redacted_archive(before);
            let after = redacted_archive(text);
            warn(format!(
                "{after:?} overrides {before:?} from {source}; set the archive URL in only one place"
            ));
        }
        self.set(at, key, text);
    }

    /// Sets a setting from its text form.
    fn set(&mut self, at: Source, key: &str, text: &str) {
        if key == "archive.key" || (key == "archive.url" && url_key(text).is_some()) {
            self.encryption_request = Some(at.clone());
        }
        match self.config.settings().into_iter().find(|setting| setting.key == key) {
            None => {
                let message = unknown_key_message(key, &mut self.config);
                self.report(at, key, message);
            }
            Some(setting) => match setting.value.set(text) {
                Ok(()) => {
                    self.sources.insert(key.to_owned(), at);
                }
                Err(message) => self.report(at, key, message),
            },
        }
    }

    fn file(&mut self, path: &Path, text: &str) {
        let lines = LineIndex::of(text);
        let at = |position: usize| Source::File(path.to_owned(), lines.line(position));
        let (table, errors) = DeTable::parse_recoverable(text);
        let mut broken = Vec::new();
        for error in errors {
            let source = at(error.span().map_or(0, |span| span.start));
            // One syntax error often causes further errors on the same line. Report only the first.
            if !broken.contains(&source) {
                self.report(source, "", error.message());
                let position = error.span().map_or(0, |span| span.start);
                broken.extend(
                    invalidated_lines(text, lines.line(position))
                        .map(|line| Source::File(path.to_owned(), line)),
                );
            }
        }
        // Skip the lines with syntax errors, so that whatever the parser recovered from them is not reported as a second error.
        for (section, value) in table.get_ref() {
            let name = section.get_ref().as_ref();
            let source = at(section.span().start);
            match value.get_ref() {
                DeValue::Table(table) if known_section(name) => {
                    for (key, value) in table {
                        let source = at(key.span().start);
                        if !broken.contains(&source) {
                            self.entry(source, &format!("{name}.{}", key.get_ref()), value);
                        }
                    }
                }
                _ if broken.contains(&source) => {}
                DeValue::Table(_) => {
                    let message = unavailable_feature_message(name).unwrap_or_else(|| {
                        format!("unknown section; the sections are {}", section_names().join(", "))
                    });
                    self.report(source, name, message);
                }
                _ => {
                    let message = unavailable_feature_message(name)
                        .unwrap_or_else(|| "must be inside a section, such as [node] or [log]".to_owned());
                    self.report(source, name, message);
                }
            }
        }
    }

    /// Sets a setting from a value in the file, which must have the setting's TOML type.
    fn entry(&mut self, at: Source, key: &str, value: &Spanned<DeValue<'_>>) {
        let value = value.get_ref();
        let text = match value {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) if number.radix() == 10 => number.as_str().to_owned(),
            DeValue::Boolean(value) => value.to_string(),
            _ => String::new(),
        };
        let wanted =
            self.config.settings().into_iter().find(|setting| setting.key == key).map(|s| s.value.kind());
        match wanted {
            Some(kind) if !kind.toml.split(" or ").any(|name| name == value.type_str()) => {
                let message = format!(
                    "found {} {}, expected {}",
                    article(value.type_str()),
                    value.type_str(),
                    kind.description
                );
                self.report(at, key, message);
            }
            _ => self.set(at, key, &text),
        }
    }

    fn finish(mut self) -> Result<Loaded, Problems> {
        // Clusters default to `quorum`, so that an application written for a single node keeps its guarantees.
        if self.config.is_for_cluster() && !self.sources.contains_key("log.default_acknowledgement") {
            self.config.log.default_acknowledgement = duramen_types::Acknowledgement::Quorum;
        }
        if let Some(at) = self.encryption_request.take()
            && configured_key(&self.config.archive).is_none()
        {
            let message = "the key is empty, or another archive URL overrides it, so the archive would not be \
                encrypted; set a key, or remove this one";
            self.report(at, "archive.key", message);
        }
        let found = validate(&mut self.config);
        for (key, message) in found {
            let at = self.sources.get(key).cloned().unwrap_or(Source::Default);
            self.report(at, key, message);
        }
        if self.problems.is_empty() {
            return Ok(Loaded {
                config: self.config,
                unread: Vec::new(),
                sources: self.sources,
                warnings: self.warnings,
            });
        }
        self.problems.sort();
        Err(Problems(self.problems))
    }
}

/// An archive URL without its connection parameters, which the configuration file has separate settings for.
fn archive_location(url: &str) -> String {
    let url = duramen_archive::without_secrets(url);
    url.split('?').next().unwrap_or_default().trim_end_matches('/').to_owned()
}

/// The 1-based lines that a syntax error on line `broken` invalidates: that line and, if it is a section header, the rest of its section.
fn invalidated_lines(text: &str, broken: usize) -> impl Iterator<Item = usize> {
    let is_header = |line: &str| line.trim_start().starts_with('[');
    let from_it = || text.lines().skip(broken.saturating_sub(1));
    let more = from_it().skip(1).take_while(|line| !is_header(line)).count();
    let last = if from_it().next().is_some_and(is_header) { broken.saturating_add(more) } else { broken };
    broken..=last
}

fn article(noun: &str) -> &'static str {
    if noun.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" }
}

fn section_names() -> Vec<&'static str> {
    super::SECTIONS.iter().map(|(name, _)| *name).collect()
}

fn known_section(name: &str) -> bool {
    section_names().contains(&name)
}

/// The error message for a key that names a feature but is not its setting. Setting such a key must not appear to enable the feature.
fn unavailable_feature_message(key: &str) -> Option<String> {
    if key.starts_with("archive.") && key.contains("expir") {
        return Some(
            "archive expiry is not a node setting; run `duramen-archiver expire` instead".to_owned(),
        );
    }
    if ["encrypt", "kms"].iter().any(|part| key.contains(part)) {
        return Some(format!("unknown setting; {ENCRYPTION_HINT}"));
    }
    key.contains("merg").then(|| {
        "merging of archived segments is not available in this version; remove the setting".to_owned()
    })
}

fn unknown_key_message(key: &str, config: &mut Config) -> String {
    if let Some(message) = unavailable_feature_message(key) {
        return message;
    }
    let (section, name) = super::split(key);
    if !known_section(section) {
        return format!("unknown section {section:?}; the sections are {}", section_names().join(", "));
    }
    let names: Vec<_> = config
        .settings()
        .iter()
        .map(|setting| super::split(setting.key))
        .filter(|(of, _)| *of == section)
        .map(|(_, name)| name)
        .collect();
    match names.iter().find(|known| is_similar(known, name)) {
        Some(known) => format!("unknown setting; did you mean {section}.{known}?"),
        None => format!("unknown setting; the settings in [{section}] are {}", names.join(", ")),
    }
}

/// Whether two names differ only in case and separators, or in a run of at most two letters.
pub(super) fn is_similar(known: &str, given: &str) -> bool {
    let plain =
        |name: &str| name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_lowercase();
    let known = plain(known);
    let given = plain(given);
    let shared_start = known.chars().zip(given.chars()).take_while(|(a, b)| a == b).count();
    let shared_end = known.chars().rev().zip(given.chars().rev()).take_while(|(a, b)| a == b).count();
    let longest = known.len().max(given.len());
    longest.saturating_sub(shared_start + shared_end) <= 2 && shared_start + shared_end > 2
}

/// Maps byte offsets to 1-based line numbers.
struct LineIndex(Vec<usize>);

impl LineIndex {
    fn of(text: &str) -> Self {
        Self(text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at).collect())
    }

    fn line(&self, position: usize) -> usize {
        self.0.partition_point(|&newline| newline < position) + 1
    }
}
