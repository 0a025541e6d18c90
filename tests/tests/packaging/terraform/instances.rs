//! The zones, image, type and tags of the VM module's instances.

use anyhow::{Context, Result, ensure};

use super::user_data::{source_env_file, user_data_files};
use super::{Terraform, only};

#[test]
fn vm_module_warns_of_a_crowded_zone_or_two_vpcs() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    // Each digit ends the ID of a subnet in tests/terraform/mock_aws.py.
    let layouts: [(&str, &[&str]); 5] = [
        ("1", &[]),
        ("124", &["zone_spread"]),
        ("12c", &["single_vpc"]),
        ("12345", &[]),
        ("12347", &["zone_spread"]),
    ];
    for (subnets, expected) in layouts {
        let nodes: Vec<_> = (1..)
            .zip(subnets.chars())
            .map(|(node, subnet)| format!("{node} = {{ subnet_id = \"subnet-0123456789abcdef{subnet}\" }}"))
            .collect();
        let module = format!("module \"node\" {{\n  nodes = {{ {} }}\n}}\n", nodes.join(", "));
        std::fs::write(terraform.example("three-vms").join("nodes_override.tf"), module)?;
        let plan = terraform.plan("three-vms", &[])?;
        let mut warnings = vec!["zone_spread", "single_vpc"];
        warnings.retain(|check| plan.contains(&format!("in check \"{check}\"")));
        ensure!(warnings == expected, "subnets {subnets} give the warnings {warnings:?}");
    }
    Ok(())
}

#[test]
fn vm_examples_show_the_image_and_let_users_choose_it() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let pinned = ["-var=image_id=ami-0abc", "-var=instance_type=c7g.xlarge"];
    for example in ["single-vm", "three-vms"] {
        for (options, expected) in [
            (&["-var=architecture=x86_64"][..], ["image_id = \"ami-", "instance_type = \"m7i.large\""]),
            (&pinned[..], ["image_id = \"ami-0abc\"", "instance_type = \"c7g.xlarge\""]),
        ] {
            let plan = terraform.plan(example, options)?.split_whitespace().collect::<Vec<_>>().join(" ");
            for argument in expected {
                ensure!(plan.contains(argument), "{example} with {options:?} doesn't plan {argument}");
            }
        }
    }
    Ok(())
}

#[test]
fn default_tags_reach_vm_groups_instances_and_root_volumes() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("single-vm", "acme-duramen")?;
    let tags = only(&resources, "aws_autoscaling_group", "node")?["tag"].as_array().context("no tags")?;
    ensure!(tags.iter().any(|tag| tag["key"] == "project" && tag["value"] == "duramen"), "{tags:?}");
    let launched = &only(&resources, "aws_launch_template", "node")?["tag_specifications"];
    ensure!((0..2).all(|index| launched[index]["tags"]["project"] == "duramen"), "{launched:#}");
    Ok(())
}

#[test]
fn vm_node_and_verification_share_one_archive_url() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    terraform.set_node_arguments("single-vm", "  settings = { \"archive.url\" = \"s3://replica/log\" }")?;
    let files = user_data_files(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    let mut urls = source_env_file(&files["/etc/duramen/duramen.env"])?;
    urls.retain(|_, value| value.starts_with("s3://"));
    ensure!(urls == [("DURAMEN_ARCHIVE".to_owned(), "s3://replica/log".to_owned())].into(), "{urls:?}");
    Ok(())
}
