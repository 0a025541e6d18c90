//! Three nodes on virtual machines, which find each other by addresses that survive the replacement of a machine.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::boot::{Machine, count, in_order, rendered_boot};
use super::templates::validate_settings;
use super::user_data::{source_env_file, user_data_files};
use super::{Terraform, indexed, only};

const NODE_IDS: [&str; 3] = ["1", "2", "3"];

/// Returns the resources of one node, together with the shared ones.
fn node_resources(resources: &[Value], number: &str) -> Vec<Value> {
    let is_of_it = |resource: &&Value| resource["index"].as_str().is_none_or(|index| index == number);
    resources.iter().filter(is_of_it).cloned().collect()
}

/// Returns the nodes' addresses with this port, separated by commas.
fn addresses(resources: &[Value], port: u16) -> Result<String> {
    let mut addresses = Vec::new();
    for number in NODE_IDS {
        let interface = indexed(resources, "aws_network_interface", "node", number)?;
        addresses.push(format!("{}:{port}", interface["private_ip"].as_str().context("no address")?));
    }
    Ok(addresses.join(","))
}

/// Returns the security group rules that cover the peer port.
fn peer_port_rules<'a>(resources: &'a [Value], direction: &str) -> Vec<&'a Value> {
    let kind = format!("aws_vpc_security_group_{direction}_rule");
    let rules = resources.iter().filter(|rule| rule["type"] == kind.as_str()).map(|rule| &rule["values"]);
    rules
        .filter(|rule| {
            let port = |name: &str| rule[name].as_f64().unwrap_or_default();
            port("from_port") <= 7701.0 && port("to_port") >= 7701.0
        })
        .collect()
}

#[test]
fn three_vms_share_settings_and_join_by_stable_addresses() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("three-vms", "acme-duramen")?;
    let mut machines = BTreeSet::new();
    for number in NODE_IDS {
        let interface = indexed(&resources, "aws_network_interface", "node", number)?;
        let volume = indexed(&resources, "aws_ebs_volume", "data", number)?;
        for kept in [interface, volume] {
            ensure!(kept["tags"]["duramen:node"] == format!("duramen-{number}").as_str(), "{kept:#}");
        }
        let address = interface["private_ip"].as_str().context("it has an address")?;
        let mut files = user_data_files(&node_resources(&resources, number), "node")?;
        let mut environment =
            source_env_file(&files.remove("/etc/duramen/duramen.env").context("it has an environment")?)?;
        validate_settings(&environment)?;
        let mut setting = |name: &str| environment.remove(name).with_context(|| format!("no {name}"));
        ensure!(setting("DURAMEN_LISTEN__ADVERTISE_PEERS")? == format!("{address}:7701"), "node {number}");
        ensure!(setting("DURAMEN_NODE__ID")? == number, "node {number}");
        ensure!(volume["availability_zone"] == setting("DURAMEN_NODE__ZONE")?.as_str(), "node {number}");
        ensure!(setting("DURAMEN_CLUSTER__JOIN")? == addresses(&resources, 7701)?, "node {number}");
        machines.insert(environment);
        // The nodes share one archive, so only one of them verifies it.
        let boot = files.remove("/usr/local/sbin/duramen-boot").context("it has a boot script")?;
        let verifies =
            boot.lines().any(|line| line.starts_with("systemctl ") && line.contains("-verify.timer"));
        ensure!(verifies == (number == "1"), "node {number}: {boot}");
    }
    ensure!(machines.len() == 1, "their other settings differ: {machines:#?}");

    let output = terraform.run("three-vms", &["output", "-raw", "endpoints"])?;
    ensure!(output == addresses(&resources, 7700)?, "{output}");
    Ok(())
}

/// The peer port has no TLS and no tokens.
#[test]
fn only_nodes_can_reach_the_peer_port() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("three-vms", "acme-duramen")?;
    let group = &only(&resources, "aws_security_group", "node")?["id"];
    for direction in ["ingress", "egress"] {
        let rules = peer_port_rules(&resources, direction);
        ensure!(rules.len() == 1 && rules[0]["referenced_security_group_id"] == *group, "{rules:#?}");
        ensure!(rules[0]["cidr_ipv4"].as_str().is_none_or(|cidr| !cidr.contains('/')), "{rules:#?}");
    }
    for number in NODE_IDS {
        let interface = indexed(&resources, "aws_network_interface", "node", number)?;
        ensure!(interface["security_groups"] == json!([group]), "{interface:#}");
        let template = indexed(&resources, "aws_launch_template", "node", number)?;
        ensure!(template["network_interfaces"][0]["security_groups"] == json!([group]), "{template:#}");
    }
    Ok(())
}

/// A single node gets no cluster resources, and adding nodes later destroys none of its resources.
#[test]
fn single_vm_grows_into_a_cluster_without_destroying_resources() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.deploy("single-vm", "acme-duramen")?;
    ensure!(peer_port_rules(&resources, "ingress").is_empty(), "somebody reaches its port for other nodes");
    ensure!(!resources.iter().any(|resource| resource["type"] == "aws_network_interface"), "{resources:#?}");
    let files = user_data_files(&resources, "node")?;
    let environment = files.get("/etc/duramen/duramen.env").context("it has an environment")?;
    ensure!(!environment.contains("PEERS") && !environment.contains("JOIN"), "{environment}");

    let file = terraform.example("single-vm").join("main.tf");
    let text = std::fs::read_to_string(&file)?;
    let one = "\"1\" = { subnet_id = var.subnet_id }";
    let more = ["2", "3"]
        .map(|number| format!("\"{number}\" = {{ subnet_id = \"subnet-0123456789abcdef{number}\" }}"));
    std::fs::write(&file, text.replace(one, &format!("{one}, {}", more.join(", "))))?;
    let output = terraform.apply_with("single-vm", "acme-duramen", &[])?;
    let end = output.lines().rfind(|line| line.starts_with("Apply complete!")).unwrap_or_default();
    ensure!(end.ends_with(" 0 destroyed."), "{output}");
    Ok(())
}

/// The new nodes have numbers that sort before 2 as text.
#[test]
fn scaling_with_a_replication_factor_changes_no_other_node() -> Result<()> {
    for (example, kind) in [("three-vms", "aws_launch_template"), ("ecs-cluster", "aws_ecs_task_definition")]
    {
        let Some(terraform) = Terraform::find()? else { return Ok(()) };
        let file = terraform.example(example).join("main.tf");
        std::fs::write(
            &file,
            std::fs::read_to_string(&file)?.replace("replication_factor = var.replication_factor", ""),
        )?;
        terraform.set_node_arguments(example, "replication_factor = 3")?;
        let deploy = || terraform.deploy(example, "acme-duramen");
        let before = deploy()?;
        let three = std::fs::read_to_string(&file)?;
        let six = "in concat(var.subnet_ids, var.subnet_ids) : index + (index < 3 ? 1 : 7)";
        std::fs::write(&file, three.replace("in var.subnet_ids : index + 1", six))?;
        let grown = deploy()?;
        let added = match indexed(&grown, kind, "node", "12")?["container_definitions"].as_str() {
            Some(containers) => containers.to_owned(),
            None => user_data_files(&node_resources(&grown, "12"), "node")?.into_values().collect(),
        };
        ensure!(added.contains("DURAMEN_CLUSTER__REPLICAS"), "{added}");
        for number in 10..=12 {
            terraform
                .run(example, &["state", "rm", &format!("module.node.aws_ebs_volume.data[\"{number}\"]")])?;
        }
        std::fs::write(&file, three)?;
        for after in [grown, deploy()?] {
            for number in NODE_IDS {
                let old = indexed(&before, kind, "node", number)?;
                let new = indexed(&after, kind, "node", number)?;
                ensure!(
                    ["user_data", "container_definitions"].iter().all(|key| old[key] == new[key]),
                    "{old:#}\n{new:#}"
                );
            }
        }
    }
    Ok(())
}

#[test]
fn replacement_vm_attaches_the_nodes_network_interface() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let resources = terraform.apply("three-vms", "acme-duramen")?;
    let script = rendered_boot(&node_resources(&resources, "2"), "node")?;
    let attach = "aws ec2 attach-network-interface --network-interface-id eni-0123456789abcdef0 \
                  --instance-id i-0123456789abcdef0 --device-index 1";
    let machine = Machine::new(&script, "xfs")?;
    machine.set("interface-after", "3")?;
    let calls = machine.boot_ok()?;
    in_order(&calls, &["mount /var/lib/duramen", attach, "systemctl start --no-block duramen.service"])?;
    ensure!(count(&calls, attach) == 3, "{calls:#?}");
    // A second run finds the interface already attached.
    ensure!(count(&machine.boot_ok()?, attach) == 0, "it is attached twice");

    let without = Machine::new(&script, "xfs")?;
    without.set("interface-after", "1000")?;
    let calls = without.boot_failing(&["cannot attach the network interface eni-0123456789abcdef0"])?;
    ensure!(count(&calls, attach) == 120 && count(&calls, "systemctl") == 0, "{calls:#?}");
    Ok(())
}

/// A new package changes only what future instances install. The operator then replaces the instances one at a time.
#[test]
fn new_package_restarts_no_node_and_reaches_replacements() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    terraform.deploy("three-vms", "acme-duramen")?;
    let checksum = "b".repeat(64);
    let package = format!("{{ bucket = \"acme\", key = \"next.tar.gz\", sha256 = \"{checksum}\" }}");
    terraform.plan("three-vms", &["-out=plan", &format!("-var=package={package}")])?;
    let plan: Value = serde_json::from_str(&terraform.run("three-vms", &["show", "-json", "plan"])?)?;
    let mut changed = BTreeSet::new();
    for resource in plan["resource_changes"].as_array().context("the plan has changes")? {
        let actions = &resource["change"]["actions"];
        if *actions != json!(["no-op"]) {
            ensure!(*actions == json!(["update"]), "{resource:#}");
            changed.extend(resource["type"].as_str());
        }
    }
    ensure!(
        changed == ["aws_autoscaling_group", "aws_iam_role_policy", "aws_launch_template"].into(),
        "{changed:?}"
    );
    terraform.run("three-vms", &["apply", "-input=false", "plan"])?;
    let after = terraform.resources("three-vms")?;

    // A group replaces its instance for a new template version only if it has `instance_refresh`.
    let module = &plan["configuration"]["root_module"]["module_calls"]["node"]["module"];
    let mut declared = module["resources"].as_array().into_iter().flatten();
    let group = declared.find(|resource| resource["type"] == "aws_autoscaling_group").context("no group")?;
    let version = &group["expressions"]["launch_template"][0]["version"]["references"];
    ensure!(version[0] == "aws_launch_template.node", "a replacement would use an old template: {group:#}");
    for number in NODE_IDS {
        let group = indexed(&after, "aws_autoscaling_group", "node", number)?;
        ensure!(group["instance_refresh"].as_array().is_none_or(Vec::is_empty), "{group:#}");
        let boot = rendered_boot(&node_resources(&after, number), "node")?;
        ensure!(boot.contains("'s3://acme/next.tar.gz'") && boot.contains(&checksum), "{boot}");
    }
    let policy = &only(&after, "aws_iam_role_policy", "boot")?["policy"];
    ensure!(policy.to_string().contains(":s3:::acme/next.tar.gz"), "{policy}");
    Ok(())
}
