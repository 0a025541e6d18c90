//! Checks that the relative links in all Markdown files lead to existing files and headings.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use duramen_tests::workspace;

use super::markdown::{Document, files_below};

/// Returns the targets of the inline links and images, except those with a URL scheme.
fn relative_links(text: &str) -> Vec<String> {
    Document::parse(text)
        .plain_text()
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
        .map(ToOwned::to_owned)
        .collect()
}

/// Returns the anchors that GitHub generates for the headings, and those that `<a name="…">` or `<a id="…">` defines.
fn anchors(text: &str) -> BTreeSet<String> {
    let prose = Document::parse(text).prose;
    let mut anchors = BTreeSet::new();
    for heading in prose.lines().filter(|line| line.starts_with('#')) {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let slug = heading.replace(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'), "");
        // A repeated heading gets a numeric suffix.
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    for tag in ["<a name=\"", "<a id=\""] {
        let names = prose.split(tag).skip(1).filter_map(|rest| rest.split('"').next());
        anchors.extend(names.map(ToOwned::to_owned));
    }
    anchors
}

fn check(page: &Path, link: &str) -> Result<()> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let directory = page.parent().context("the page has no parent directory")?;
    let target = if file.is_empty() { page.to_owned() } else { directory.join(file) };
    ensure!(target.exists(), "the target does not exist");
    if !anchor.is_empty() {
        // GitHub shows a directory's README below its list of files.
        let target = if target.is_dir() { target.join("README.md") } else { target };
        if target.extension().is_some_and(|extension| extension == "md") {
            ensure!(
                anchors(&std::fs::read_to_string(target)?).contains(anchor),
                "the heading does not exist"
            );
        }
    }
    Ok(())
}

#[test]
fn relative_links_and_anchors_resolve() -> Result<()> {
    let mut broken = Vec::new();
    let mut checked = 0;
    for page in files_below(workspace())? {
        for link in relative_links(&std::fs::read_to_string(&page)?) {
            checked += 1;
            if let Err(error) = check(&page, &link) {
                broken.push(format!("{}: {link}: {error:#}", page.display()));
            }
        }
    }
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    ensure!(checked > 100, "only {checked} links were found");
    Ok(())
}

#[test]
fn links_and_headings_in_code_are_ignored() {
    let text = "# A `b.c`\n\n[`x`](x.md#y) `[z](z.md)` [w](https://example.com)\n\n```sh\n# D [v](v.md)\n```\n\n## A `b.c`\n";
    assert_eq!(relative_links(text), ["x.md#y"]);
    assert_eq!(Vec::from_iter(anchors(text)), ["a-bc", "a-bc-1"]);
}
