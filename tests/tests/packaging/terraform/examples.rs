//! Checks the examples against rules of AWS that moto doesn't enforce.

use anyhow::{Context, Result, ensure};

use super::{Terraform, one};

/// EC2 rejects a tag specification without tags, but only when the autoscaling group launches a machine. The examples set no user tags.
#[test]
fn launch_template_tag_specifications_are_never_empty() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for example in ["single-vm", "ecs"] {
        let resources = terraform.apply(example, "acme-duramen")?;
        let templates = resources.iter().filter(|resource| resource["type"] == "aws_launch_template");
        let template = &one(templates, "launch template")?["values"];
        let specifications = template["tag_specifications"].as_array().context("it tags")?;
        let mut kinds = Vec::new();
        for specification in specifications {
            let tags = specification["tags"].as_object();
            ensure!(tags.is_some_and(|tags| !tags.is_empty()), "{example}: no tags in {specification:#}");
            kinds.push(specification["resource_type"].as_str().unwrap_or_default());
        }
        ensure!(kinds == ["instance", "volume"], "{example}: {kinds:?}");
        // The machine's role may attach any volume with this tag, so the data volume has it and root volumes must not.
        let disk = &specifications[1]["tags"];
        ensure!(disk["duramen:node"].is_null(), "{example}: {disk:#}");
    }
    Ok(())
}
