//! The runbook's sections, the procedures that they link to, and the order in which the test runs them.
//!
//! Only `sh` blocks are run. The pages use `bash` blocks for commands that have placeholders or don't exit.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::text;

const RUNBOOK: &str = "RUNBOOK.md";

/// A section of the runbook, together with the sections of another page that hold its procedure.
pub(super) struct Scenario {
    pub(super) title: &'static str,
    /// The procedure's page in `docs/operations`.
    page: &'static str,
    /// The procedure's sections on that page.
    headings: &'static [&'static str],
}

/// Every section of the runbook. The order matters, because each scenario starts in the state that the previous one left: first a single
/// node, then TLS and tokens, then a cluster.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::inline("Running the commands"),
    Scenario::inline("Install"),
    Scenario::linked(
        "Upgrade and rollback",
        "upgrade.md",
        &["Upgrade a single node", "Roll back", "Finalize the upgrade", "Go back after finalizing"],
    ),
    Scenario::inline("Daily check"),
    Scenario::linked(
        "Backup without an archive",
        "disaster-recovery.md",
        &["Back up a node that has no archive"],
    ),
    Scenario::inline("Node down"),
    Scenario::inline("High append latency"),
    Scenario::inline("WAL slow"),
    Scenario::inline("Errors"),
    Scenario::inline("Consumer behind"),
    Scenario::inline("Archive lag"),
    Scenario::inline("Object store outage"),
    Scenario::linked("Bucket lost", "disaster-recovery.md", &["Recover a lost bucket"]),
    Scenario::linked(
        "Bucket lost, node stopped",
        "disaster-recovery.md",
        &["Start a node without its archive"],
    ),
    Scenario::inline("Disk full"),
    Scenario::linked("Corruption", "verify-and-repair.md", &["Repair a data directory"]),
    Scenario::linked(
        "Wrong delete",
        "restore.md",
        &["Read a deleted stream", "Import the old records", "Restore to 15 minutes ago"],
    ),
    Scenario::linked("Node lost", "disaster-recovery.md", &["Rebuild a node after disk loss"]),
    Scenario::linked("After a restore", "restore.md", &["After a restore"]),
    Scenario::inline("Snapshot old"),
    Scenario::inline("Clock refused"),
    Scenario::inline("Log time ahead"),
    Scenario::inline("Wrong clock"),
    Scenario::inline("Verification failed"),
    Scenario::inline("Drill failed"),
    Scenario::inline("Cluster restored"),
    Scenario::inline("Stream restore stalled"),
    Scenario::inline("Compaction stalled"),
    Scenario::inline("Transaction stuck"),
    Scenario::linked(
        "Emergency export",
        "export-import.md",
        &["Export from the archive", "Export from a running node"],
    ),
    Scenario::linked("More shards", "export-import.md", &["Change the number of shards"]),
    Scenario::linked("Tokens and limits for a new node", "export-import.md", &["Recreate tokens and limits"]),
    Scenario::inline("Capacity and cost"),
    Scenario::inline("The bill grows"),
    Scenario::inline("Nothing expires"),
    Scenario::inline("Maintenance has stalled"),
    Scenario::inline("Restore target has expired"),
    Scenario::inline("TLS and tokens"),
    Scenario::inline("Certificate renewal"),
    Scenario::inline("Bootstrap token lost"),
    Scenario::inline("Token leaked or expiring"),
    Scenario::inline("Noisy tenant"),
    Scenario::inline("Audit failing"),
    Scenario::inline("Archive key failing"),
    Scenario::linked("Single node to three", "cluster-membership.md", &["Grow a single node to three"]),
    Scenario::linked("Cluster restart", "cluster.md", &["Rolling restart"]),
    Scenario::linked("Cluster upgrade", "upgrade.md", &["Upgrade a cluster", "Finalize the upgrade"]),
    Scenario::linked("Cluster growth", "cluster-membership.md", &["Add nodes"]),
    Scenario::linked("Cluster shrink", "cluster-membership.md", &["Remove nodes"]),
    Scenario::inline("Cluster node lost"),
    Scenario::inline("Cluster node corrupt"),
    Scenario::linked("WAL tail cut", "disaster-recovery.md", &["Accept the loss of a WAL tail"]),
    Scenario::linked(
        "Committed entries contradicted",
        "disaster-recovery.md",
        &["Recover records from a diverged node"],
    ),
    Scenario::inline("Records possibly lost"),
    Scenario::linked("Cluster node replaced", "cluster-membership.md", &["Replace a node"]),
    Scenario::linked(
        "Cluster majority lost",
        "disaster-recovery.md",
        &["Salvage a cluster that has lost its majority"],
    ),
    Scenario::linked("Cluster point-in-time restore", "cluster-restore.md", &["Go back to a point in time"]),
];

/// The sections whose commands are run by `recovery/disasters.rs`, `recovery/procedures`, `cluster.rs`, `tables/service.rs`, or by
/// `test_cluster_restore.py`, `test_membership.py`, `test_placement.py` or `test_mirror.py` in `tests/kafka`.
const RUN_BY_OTHER_TESTS: &[(&str, &str)] = &[
    (RUNBOOK, "Mirror behind"),
    (RUNBOOK, "Mirror change pending"),
    (RUNBOOK, "Second archive"),
    (RUNBOOK, "Shard majority lost"),
    (RUNBOOK, "Shard moves blocked"),
    (RUNBOOK, "Table unhealthy"),
    ("cluster-restore.md", "Recover from the loss of all disks"),
    ("cluster.md", "Three nodes on one machine"),
    ("cluster.md", "Three nodes with TLS"),
    ("disaster-recovery.md", "Continue without a copy of the bucket"),
    ("drills.md", "Run a recovery drill"),
    ("export-import.md", "Bring many streams back"),
    ("restore.md", "Restore targets"),
    ("verify-and-repair.md", "Verify the archive"),
];

impl Scenario {
    const fn inline(title: &'static str) -> Self {
        Self { title, page: RUNBOOK, headings: &[] }
    }

    const fn linked(title: &'static str, page: &'static str, headings: &'static [&'static str]) -> Self {
        Self { title, page, headings }
    }

    /// The page and heading of each section, starting with the runbook's.
    fn locations(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        std::iter::once((RUNBOOK, self.title))
            .chain(self.headings.iter().map(|heading| (self.page, *heading)))
    }

    /// The text of each section, starting with the runbook's.
    pub(super) fn sections(&self) -> Result<Vec<String>> {
        self.locations().map(|(page, heading)| section(page, heading)).collect()
    }

    pub(super) fn text(&self) -> Result<String> {
        Ok(self.sections()?.join("\n"))
    }

    /// The commands of all sections, as one script.
    pub(super) fn commands(&self) -> Result<String> {
        Ok(sh_blocks(&self.text()?))
    }
}

fn read_page(page: &str) -> String {
    text(&format!("docs/operations/{page}"))
}

/// Splits a page into its second-level headings and their text. The introduction has an empty heading.
fn split_sections(page: &str) -> Vec<(&str, &str)> {
    let mut parts = page.split("\n## ");
    let introduction = ("", parts.next().unwrap_or_default());
    std::iter::once(introduction)
        .chain(parts.map(|part| part.split_once('\n').unwrap_or((part, ""))))
        .collect()
}

fn section(page: &str, heading: &str) -> Result<String> {
    let content = read_page(page);
    let found = split_sections(&content).into_iter().find(|(title, _)| *title == heading);
    let (_, body) = found.with_context(|| format!("{page} has no section {heading:?}"))?;
    Ok(body.to_owned())
}

/// Concatenates the lines of all `sh` blocks.
fn sh_blocks(markdown: &str) -> String {
    let mut commands = String::new();
    let mut in_block = false;
    for line in markdown.lines() {
        match line {
            "```sh" => in_block = true,
            "```" => in_block = false,
            _ if in_block => {
                commands.push_str(line);
                commands.push('\n');
            }
            _ => {}
        }
    }
    commands
}

#[test]
fn every_runbook_section_and_sh_block_is_tested() -> Result<()> {
    let tested: BTreeSet<_> =
        SCENARIOS.iter().flat_map(Scenario::locations).chain(RUN_BY_OTHER_TESTS.iter().copied()).collect();
    let pages: BTreeSet<&str> = tested.iter().map(|(page, _)| *page).collect();
    for page in pages {
        let content = read_page(page);
        for (heading, body) in split_sections(&content) {
            let needs_test = (page == RUNBOOK && !heading.is_empty()) || !sh_blocks(body).is_empty();
            let is_tested = tested.iter().any(|location| location.0 == page && location.1 == heading);
            ensure!(is_tested || !needs_test, "no test runs {heading:?} of {page}");
        }
    }
    Ok(())
}

#[test]
fn runbook_sections_link_to_their_procedures() -> Result<()> {
    for scenario in SCENARIOS {
        let body = section(RUNBOOK, scenario.title)?;
        for heading in scenario.headings {
            let link = format!("({}#{})", scenario.page, heading.to_lowercase().replace(' ', "-"));
            ensure!(body.contains(&link), "{:?} has no link {link}", scenario.title);
        }
    }
    Ok(())
}

#[test]
fn sections_parser_groups_commands_by_heading() {
    let page = "# Page\n```sh\na\n```\n## One\ntext\n```sh\nb\nc\n```\n```\nnot run\n```\n## Two\n";
    let found: Vec<_> =
        split_sections(page).into_iter().map(|(title, body)| (title, sh_blocks(body))).collect();
    let expected = [("", "a\n"), ("One", "b\nc\n"), ("Two", "")];
    assert_eq!(found, expected.map(|(title, lines)| (title, lines.to_owned())));
}
