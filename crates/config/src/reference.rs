//! Generates `docs/reference/configuration.md` from the settings' declarations.

use std::fmt::Write as _;

use super::section::Setting;
use super::variables::variable;
use super::{Config, SECTIONS, split};

const INTRODUCTION: &str = "\
# Configuration

This page lists every setting of a node. A node reads its settings from four sources, and a later source overrides an earlier one:

1. The defaults in the tables below.
2. A TOML file. The node uses `--config PATH` or `DURAMEN_CONFIG` if either is set, and otherwise `./duramen.toml` if it exists.
3. Environment variables named `DURAMEN_SECTION__KEY`, with two underscores, such as `DURAMEN_WAL__SEGMENT_SIZE=64MiB`.
4. Command-line flags. `--set section.key=value` works for every setting, and the most common settings have their own [flags](#flags).

`duramen --validate` prints the effective configuration and the source of each value, without starting the node. If the configuration is
invalid, the node reports all errors at once, each with its line, variable or flag, and exits with code 2.

SIGHUP reloads the file and applies changes to `[limits]`, `telemetry.log_level` and `archive.snapshot_schedule`. Changes to the other
settings need a restart.

## Values

- Durations are written as `500ms`, `10s`, `5m`, `1h` or `30d`.
- Sizes are written as `64MiB` or `10GiB`. `MB` and `GB` are accepted too, and are powers of ten.
- In the TOML file, durations and sizes are strings.
- In a variable or a flag, an empty value unsets an optional setting.

## Environment variables

- `DURAMEN_ARCHIVE`, which the other binaries use, also sets `archive.url`.
- A node ignores `DURAMEN_BRANCH`, which only the other binaries use.
- A setting's variable with only one underscore, such as `DURAMEN_ARCHIVE_URL`, is an error.
- Other unknown variables that start with `DURAMEN_` are ignored. The node logs them at startup, and suggests the correct name if it can.

## Flags

| Flag | Setting |
| --- | --- |
| `--data` | `node.data` |
| `--node-id` | `node.id` |
| `--join` | `cluster.join` |
| `--listen` | `listen.clients` |
| `--admin-listen` | `listen.admin` |
| `--kafka-listen` | `listen.kafka` |
| `--peer-listen` | `listen.peers` |
| `--allow-insecure-listen` | `listen.allow_insecure` |
| `--accept-restored` | `access.accept_restored` |
| `--archive` | `archive.url` |
| `--branch` | `archive.branch` |
| `--log-level` | `telemetry.log_level` |
";

const TABLE_HEADER: &str = "\
| Setting | Variable | Default | Description | Values |
| --- | --- | --- | --- | --- |";

const FOOTER: &str = "
This page is generated from `crates/config/src/sections.rs`. To update it, run `DURAMEN_REGENERATE_DOCS=1 cargo test -p duramen-config`.
";

/// The page that documents every setting, as Markdown.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    let mut config = Config::default();
    let settings = config.settings();
    for (section, about) in SECTIONS {
        writeln!(page, "\n## `[{section}]`\n\n{}\n\n{TABLE_HEADER}", join_lines(about, "\n"))
            .expect("writing to a String can't fail");
        for setting in settings.iter().filter(|setting| split(setting.key).0 == *section) {
            page.push_str(&row(setting));
        }
    }
    page + FOOTER
}

fn row(setting: &Setting<'_>) -> String {
    let default = setting.value.toml().map_or_else(|| "not set".to_owned(), |value| format!("`{value}`"));
    let values = match &setting.limits {
        Some(limits) => format!("`{}` to `{}`", limits.lowest, limits.highest),
        None => setting.value.kind().description.to_owned(),
    };
    let key = setting.key;
    let description = join_lines(setting.doc, " ");
    format!("| `{key}` | `{}` | {default} | {description} | {values} |\n", variable(key))
}

/// Joins the lines of a doc comment, without their leading spaces.
fn join_lines(doc: &str, separator: &str) -> String {
    doc.lines().map(str::trim).collect::<Vec<_>>().join(separator)
}
