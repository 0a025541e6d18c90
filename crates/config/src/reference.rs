//! Generates `docs/CONFIGURATION.md` from the settings' declarations.

use std::fmt::Write as _;

use super::variables::variable;
use super::{Config, SECTIONS, split};

const INTRODUCTION: &str = "\
# Configuration

A node reads its settings from four places; a later one wins:

1. the defaults below;
2. a TOML file: `--config PATH`, else `DURAMEN_CONFIG`, else `./duramen.toml` if there is one;
3. the environment: `DURAMEN_SECTION__KEY` (two underscores between section and key), for example
   `DURAMEN_WAL__SEGMENT_SIZE=64MiB`. `DURAMEN_ARCHIVE`, which the other programs read, sets `archive.url`; their
   `DURAMEN_BRANCH` is not read. A setting that only lacks an underscore, like `DURAMEN_ARCHIVE_URL`, is a mistake. Other
   variables that begin with `DURAMEN_` are named in the log at the start, with the right name, and are not read either;
4. flags: `--set section.key=value` for every setting, and short ones for the most used: `--data` (`node.data`),
   `--node-id` (`node.id`), `--archive` (`archive.url`), `--branch` (`archive.branch`), `--listen` (`listen.clients`),
   `--admin-listen` (`listen.admin`), `--allow-insecure-listen` (`listen.allow_insecure`), `--log-level`
   (`telemetry.log_level`).

Durations are written `500ms`, `10s`, `5m`, `1h`, `30d`; sizes `64MiB`, `10GiB` (or `MB`, `GB`, which are powers of
ten). In the file both are strings. In the environment and in flags an empty value takes an optional setting away.

`duramen --validate` prints the effective configuration and where each value came from, and starts nothing. All
mistakes are reported at once, each with its line, variable or flag; a node with any doesn't start (exit code 2).

This page is generated from the settings' declarations: `duramen config-reference > docs/CONFIGURATION.md`.
";

/// The page that documents every setting, as Markdown.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    let mut config = Config::default();
    let mut current = "";
    let write = |page: &mut String, text: std::fmt::Arguments<'_>| {
        page.write_fmt(text).expect("writing to a String can't fail");
    };
    for setting in config.settings() {
        let (section, _) = split(setting.key);
        if section != current {
            let about = SECTIONS.iter().find(|(of, _)| *of == section).map_or("", |(_, about)| about);
            write(&mut page, format_args!("\n## `[{section}]`\n\n{}\n", trim_lines(about)));
            current = section;
        }
        let default = setting.value.toml().map_or_else(|| "not set".to_owned(), |value| format!("`{value}`"));
        write(&mut page, format_args!("\n### `{}`\n\n{}\n\n", setting.key, trim_lines(setting.doc)));
        write(
            &mut page,
            format_args!("- Value: {}\n- Default: {default}\n", setting.value.kind().description),
        );
        if let Some(limits) = setting.limits {
            write(&mut page, format_args!("- Range: `{}` to `{}`\n", limits.lowest, limits.highest));
        }
        write(&mut page, format_args!("- Environment: `{}`\n", variable(setting.key)));
    }
    page
}

/// Strips the leading space from each line of a doc comment.
fn trim_lines(doc: &str) -> String {
    doc.lines().map(str::trim).collect::<Vec<_>>().join("\n")
}
