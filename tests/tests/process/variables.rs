//! Environment variables and files that are probably not what the operator meant.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use anyhow::Result;
use duramen_tests::{NodeSettings, Tool, programs};

#[test]
fn line_break_after_the_data_directory_never_hides_records() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let plain = directory.path().join("data");
    let with_return = directory.path().join("data\r");
    let next_offset = |data| {
        anyhow::Ok(NodeSettings::in_directory(data).start()?.append("s", "", "x")?.1["next_offset"].clone())
    };
    assert_eq!(next_offset(&plain)?, 1);
    assert_eq!(next_offset(&with_return)?, 2);
    // An earlier release would have created this directory.
    std::fs::rename(&plain, &with_return)?;
    assert_eq!(next_offset(&with_return)?, 3);
    Ok(())
}

#[test]
fn variable_that_overrides_another_archive_is_reported() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "[archive]\nurl = \"s3://bucket/new\"\n")?;
    let validate = Tool::node()?.line("serve --validate --config").args([file.path()]);
    validate
        .clone()
        .variable("DURAMEN_ARCHIVE", "s3://bucket/old")
        .fail(0, &["DURAMEN_ARCHIVE", "bucket/old", "bucket/new"])?;
    assert_eq!(validate.variable("DURAMEN_ARCHIVE", "s3://bucket/new/?region=x").fail(0, &[])?, "");
    Ok(())
}

#[test]
fn huge_settings_and_credential_files_are_rejected() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    file.as_file().set_len(64 << 20)?;
    let ctl = Tool::at(&programs()?.duramenctl).line("stream list");
    for tool in
        [Tool::node()?.line("serve --validate --config"), ctl.clone().line("--ca"), ctl.line("--token-file")]
    {
        tool.args([file.path()]).fail(2, &["8 MiB"])?;
    }
    Ok(())
}

#[test]
fn validate_warns_of_an_unusable_ca_bundle() -> anyhow::Result<()> {
    let validate = duramen_tests::Tool::node()?.line("serve --validate --data unused --archive s3://bucket");
    validate.variable("AWS_CA_BUNDLE", "/dev/null").fail(0, &["warning: AWS_CA_BUNDLE"]).map(drop)
}
