//! Checks `compose.yaml` and its override files statically, and runs their services as plain processes with the same environment, commands
//! and configuration, on other ports.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{Deadline, NodeSettings, Process, free_addresses, programs, python, run, tool};
use serde_json::Value;

use super::{check_command, check_variable, text, workspace};

/// Parses a YAML file into JSON. Returns `None` if no parser is available.
fn yaml(path: &Path) -> Result<Option<Value>> {
    let Some(python) = python()? else { return Ok(None) };
    let script = "import json, sys, yaml; print(json.dumps(yaml.safe_load(open(sys.argv[1]))))";
    Ok(Some(serde_json::from_str(&run(Command::new(python).args(["-c", script]).arg(path))?)?))
}

fn compose() -> Result<Option<Value>> {
    yaml(&workspace().join("deploy/docker/compose.yaml"))
}

fn words(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Returns the services of `compose.yaml` and the given override files, as Compose itself merges them. That needs no Docker engine.
fn merged_services(compose: &Path, overrides: &[&str]) -> Result<serde_json::Map<String, Value>> {
    let files = ["compose.yaml"].iter().chain(overrides).flat_map(|file| ["--file", file]);
    // `run` appends standard error, so a warning makes the JSON invalid.
    let merged = run(Command::new(compose)
        .current_dir(workspace().join("deploy/docker"))
        .args(files)
        .args(["config", "--format", "json"]))?;
    let project: Value = serde_json::from_str(&merged).context(merged)?;
    project["services"].as_object().cloned().context("it has services")
}

#[test]
fn every_image_is_built_once_or_pulled_by_version() -> Result<()> {
    // Before you add a repository, check that it is still published. MinIO's were withdrawn, old tags included.
    const PUBLISHED: [&str; 3] = ["grafana/grafana", "prom/prometheus", "rust"];
    let Some(compose) = tool("docker-compose")? else { return Ok(()) };
    for overrides in [&[][..], &["compose.cluster.yaml"], &["compose.secure.yaml"]] {
        let services = merged_services(&compose, overrides)?;
        let (builders, others): (Vec<_>, Vec<_>) =
            services.iter().partition(|(_, service)| service.get("build").is_some());
        let mut built = BTreeSet::new();
        for (name, service) in builders {
            // Compose builds in parallel, and two builds of one tag can fail with "already exists".
            let image = service["image"].as_str().unwrap_or(name);
            ensure!(built.insert(image), "{name} builds {image} again");
            check_build(&service["build"]).with_context(|| name.clone())?;
        }
        for (name, service) in others {
            let image = service["image"].as_str().context("it has an image")?;
            if built.contains(image) {
                ensure!(service["pull_policy"] == "never", "{name} would pull {image}");
                continue;
            }
            let (repository, tag) = image.split_once(':').unwrap_or((image, "latest"));
            ensure!(PUBLISHED.contains(&repository) && tag != "latest", "{name} pulls {image}");
        }
    }
    Ok(())
}

/// Checks that a Dockerfile passes the linter, and that its build context has the files that it copies.
fn check_build(build: &Value) -> Result<()> {
    let context = Path::new(build["context"].as_str().context("it has a context")?);
    let dockerfile = context.join(build["dockerfile"].as_str().context("it has a Dockerfile")?);
    let steps = std::fs::read_to_string(&dockerfile)?;
    let copies = steps.lines().filter_map(|line| line.strip_prefix("COPY "));
    for source in copies.filter(|copy| !copy.starts_with("--from")).flat_map(|copy| copy.rsplit(' ').skip(1))
    {
        ensure!(context.join(source).exists(), "the build context has no {source}");
    }
    let Some(hadolint) = tool("hadolint")? else { return Ok(()) };
    run(Command::new(hadolint).arg(dockerfile)).map(drop)
}

#[test]
fn build_uses_only_the_toolchain_of_its_base_image() -> Result<()> {
    let is_ignored = text(".dockerignore").lines().any(|line| line == "rust-toolchain.toml");
    ensure!(is_ignored, "rustup would download the components of rust-toolchain.toml for every build");
    let Some(secure) = yaml(&workspace().join("deploy/docker/compose.secure.yaml"))? else { return Ok(()) };
    let image = secure["services"]["secrets"]["image"].as_str().context("it has an image")?;
    ensure!(
        text("deploy/docker/Dockerfile").contains(&format!("FROM {image} ")),
        "{image} is a second download"
    );
    Ok(())
}

#[test]
fn referenced_paths_ports_and_variables_exist() -> Result<()> {
    let Some(compose) = compose()? else { return Ok(()) };
    let here = workspace().join("deploy/docker");
    let services = compose["services"].as_object().context("it has services")?;
    for (name, service) in services {
        for volume in words(&service["volumes"]) {
            let source = volume.split(':').next().unwrap_or_default();
            let there = match source.starts_with('.') {
                true => here.join(source).exists(),
                false => compose["volumes"].get(source).is_some(),
            };
            ensure!(there, "{name}: there is no {source}");
        }
        for port in words(&service["ports"]) {
            ensure!(port.starts_with("127.0.0.1:"), "{name}: {port} is open to everybody");
            let inside = port.rsplit(':').next().unwrap_or_default();
            let listens = match name.as_str() {
                "duramen" => {
                    service["environment"].as_object().into_iter().flatten().any(|(name, address)| {
                        name.starts_with("DURAMEN_LISTEN__") && address == &format!("0.0.0.0:{inside}")
                    })
                }
                // Their default ports.
                "prometheus" => inside == "9090",
                "grafana" => inside == "3000",
                _ => false,
            };
            ensure!(listens, "{name}: nothing listens at {inside}");
        }
        let image = service["image"].as_str().unwrap_or_default();
        let pinned = image.contains(':') && !image.ends_with(":latest");
        ensure!(pinned || service.get("build").is_some(), "{name}: {image} is not pinned");
        for needed in service["depends_on"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, _)| name.as_str())
            .chain(words(&service["depends_on"]))
        {
            ensure!(services.contains_key(needed), "{name}: there is no service {needed}");
        }
    }
    let node = &services["duramen"];
    for name in node["environment"].as_object().context("the node has an environment")?.keys() {
        check_variable("compose.yaml", name);
    }
    let command: Vec<_> = std::iter::once("duramen").chain(words(&node["command"])).collect();
    check_command("compose.yaml", &command)?;
    let build = &node["build"];
    let context = here.join(build["context"].as_str().context("it is built from a context")?);
    ensure!(context.canonicalize()? == workspace().canonicalize()?, "the context is {}", context.display());
    ensure!(
        context.join(build["dockerfile"].as_str().unwrap_or_default()).is_file(),
        "there is no Dockerfile"
    );
    ensure!(node["stop_grace_period"] == "90s", "a stop takes up to twice shutdown.timeout");

    // Grafana finds its data source and its dashboards.
    let provider = yaml(&workspace().join("grafana/provisioning/dashboards/duramen.yaml"))?
        .context("a parser was there")?;
    let folder = provider["providers"][0]["options"]["path"].as_str().context("it has a folder")?;
    let mounted = words(&services["grafana"]["volumes"]);
    ensure!(
        mounted.iter().any(|volume| *volume == format!("../../grafana/dashboards:{folder}:ro")),
        "{mounted:?}"
    );
    let source = yaml(&workspace().join("grafana/provisioning/datasources/prometheus.yaml"))?
        .context("a parser was there")?;
    ensure!(source["datasources"][0]["url"] == "http://prometheus:9090", "{source:#}");
    Ok(())
}

/// Pairs of a container address and the local address that replaces it.
type AddressMap = [(String, String)];

/// Maps each container address to a free local port.
fn map_to_local_ports(addresses: impl IntoIterator<Item = String>) -> Result<Vec<(String, String)>> {
    addresses.into_iter().map(|from| Ok((from, free_addresses::<1>()?[0].to_string()))).collect()
}

fn replaced(text: &str, addresses: &AddressMap) -> String {
    addresses.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

/// Starts MinIO with the file's command line, but a different data directory and port, and waits for the file's health check. Prints a
/// notice and returns `None` if MinIO is unavailable.
fn start_minio(services: &Value, directory: &Path, address: &str) -> Result<Option<Process>> {
    let Some(minio) = tool("bash")?
        .and_then(|bash| run(Command::new(bash).arg(workspace().join("tests/minio/build"))).ok())
    else {
        println!("passed over: there is no MinIO");
        return Ok(None);
    };
    let check = words(&services["minio"]["healthcheck"]["test"]);
    let ["CMD", checker, arguments @ ..] = &check[..] else { bail!("the health check is {check:?}") };
    let Some(checker) = tool(checker)? else { return Ok(None) };
    let data = directory.join("minio");
    let shell = words(&services["minio"]["entrypoint"]).last().context("it has a command")?.to_string();
    let shell = shell
        .replace("/data", &data.display().to_string())
        .replace("--address :9000", &format!("--quiet --address {address}"))
        .replace(
            "exec minio",
            &format!("exec {}", minio.lines().last().context("the script prints a path")?.trim()),
        );
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &shell]).env("HOME", directory);
    for (name, value) in services["minio"]["environment"].as_object().context("it has an environment")? {
        command.env(name, value.as_str().unwrap_or_default());
    }
    let mut minio = Process::start("minio", &mut command)?;
    let arguments: Vec<_> = arguments.iter().map(|word| word.replace("127.0.0.1:9000", address)).collect();
    minio.wait_until(Deadline::after_secs(60), || run(Command::new(&checker).args(&arguments)))?;
    Ok(Some(minio))
}

/// Returns the settings for a node with the service's environment, in which only the addresses are replaced.
fn node(environment: &Value, data: &Path, addresses: &AddressMap) -> Result<NodeSettings> {
    let environment = environment.as_object().context("it has an environment")?;
    let settings = environment.iter().map(|(name, value)| {
        let value = value.as_str().unwrap_or_default();
        (name, replaced(value, addresses))
    });
    Ok(settings.fold(NodeSettings::in_directory(data), |node, (name, value)| node.variable(name, &value)))
}

/// Runs Prometheus with the configuration `file`, the rules as they are mounted and the local addresses, and waits until `nodes` nodes are
/// up.
fn check_prometheus_scrapes(
    nodes: usize,
    services: &Value,
    file: &str,
    directory: &Path,
    addresses: &AddressMap,
) -> Result<()> {
    let (Some(prometheus), Some(promtool)) = (tool("prometheus")?, tool("promtool")?) else { return Ok(()) };
    let watcher = &map_to_local_ports(["prometheus:9090".to_owned()])?[0].1;
    let config = directory.join("prometheus.yml");
    std::fs::write(&config, replaced(&text(file), addresses))?;
    let rules = directory.join("rules");
    std::fs::create_dir(&rules)?;
    std::fs::copy(workspace().join("grafana/alerts/duramen.yaml"), rules.join("duramen.yaml"))?;
    run(Command::new(promtool).args(["check", "config"]).arg(&config))?;
    let mut command = Command::new(prometheus);
    for flag in words(&services["prometheus"]["command"]) {
        let flag = flag.replace("/etc/prometheus/prometheus.yml", &config.display().to_string());
        command.arg(flag.replace("=/prometheus", &format!("={}", directory.join("tsdb").display())));
    }
    let mut prometheus =
        Process::start("prometheus", command.arg(format!("--web.listen-address={watcher}")))?;
    prometheus.wait_until(Deadline::after_secs(120), || {
        let url = format!("http://{watcher}/api/v1/query");
        let query = "up{job=\"duramen\",cluster=\"compose\"} == 1";
        let body = ureq::get(url).query("query", query).call()?.into_body().read_to_string()?;
        let response: Value = serde_json::from_str(&body)?;
        match response["data"]["result"].as_array() {
            Some(samples) if samples.len() == nodes => Ok(()),
            _ => bail!("Prometheus doesn't see the nodes: {response}"),
        }
    })
}

/// Maps each address that a service publishes on the host to the local address of the container port behind it.
fn published_addresses(service: &Value, addresses: &AddressMap) -> Vec<(String, String)> {
    let ports = words(&service["ports"]).into_iter().filter_map(|port| port.rsplit_once(':'));
    ports.map(|(host, port)| (host.to_owned(), replaced(&format!("0.0.0.0:{port}"), addresses))).collect()
}

/// Waits until the first of `brokers` advertises exactly those addresses.
fn check_kafka_brokers(brokers: &[String], options: &[&str]) -> Result<()> {
    let Some(kcat) = tool("kcat")? else { return Ok(()) };
    let deadline = Deadline::after_secs(60);
    loop {
        let listing = run(Command::new(&kcat).args(["-L", "-m60", "-b", &brokers[0]]).args(options))?;
        let advertised: BTreeSet<_> =
            listing.lines().filter_map(|line| line.strip_prefix("  broker ")?.split(' ').nth(2)).collect();
        if advertised == BTreeSet::from_iter(brokers.iter().map(String::as_str)) {
            return Ok(());
        }
        ensure!(
            advertised.len() < brokers.len() && !deadline.has_passed(),
            "expected {brokers:?}: {listing}"
        );
    }
}

#[test]
fn services_run_as_plain_processes() -> Result<()> {
    let Some(compose) = compose()? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let services = &compose["services"];
    let mut addresses = map_to_local_ports(
        ["minio:9000", "0.0.0.0:7700", "0.0.0.0:7702", "0.0.0.0:9092", "0.0.0.0:9094"].map(str::to_owned),
    )?;
    addresses.push(("duramen:9092".to_owned(), addresses[3].1.clone()));
    addresses.extend(published_addresses(&services["duramen"], &addresses));
    let Some(_store) = start_minio(services, directory.path(), &addresses[0].1)? else { return Ok(()) };

    let environment = &services["duramen"]["environment"];
    let mut node = node(environment, &directory.path().join("node"), &addresses)?.start()?;
    ureq::post(format!("{}/v1/tenants/default/streams/s/records?ack=archived", node.client_url()))
        .send("a record")?;
    let health = ["health", "--degraded-ok", "--admin"];
    run(Command::new(&programs()?.duramenctl).args(health).arg(node.admin_url()))?;
    for bootstrap in ["duramen:9092", "127.0.0.1:9092"] {
        check_kafka_brokers(&[replaced(bootstrap, &addresses)], &[])?;
    }

    addresses.push(("duramen:7702".to_owned(), addresses[2].1.clone()));
    check_prometheus_scrapes(1, services, "deploy/docker/prometheus.yml", directory.path(), &addresses)?;
    ensure!(node.terminate()?.success(), "the node did not stop cleanly");
    Ok(())
}

#[test]
fn secure_override_sets_up_tls_and_a_scrape_token() -> Result<()> {
    let secure = yaml(&workspace().join("deploy/docker/compose.secure.yaml"))?;
    let (Some(first), Some(secure)) = (compose()?, secure) else { return Ok(()) };
    let services = &secure["services"];
    let directory = tempfile::tempdir()?;
    let here = directory.path().display();
    let mut places = map_to_local_ports(["duramen:7702", "127.0.0.1:9092"].map(str::to_owned))?;
    places.extend(["/public", "/private"].map(|volume| (volume.to_owned(), here.to_string())));
    places.extend(
        [("/var/lib/duramen", format!("{here}/data")), ("$$", "$".into()), ("chown", ":".into())]
            .map(|(from, to)| (from.to_owned(), to)),
    );
    let command = |name: &str| {
        Vec::from_iter(words(&services[name]["command"]).iter().map(|word| replaced(word, &places)))
    };
    let settings = node(&services["duramen"]["environment"], &directory.path().join("data"), &places)?;
    for is_second in [false, true] {
        run(Command::new("env").args(command("secrets")))?;
        let _node =
            settings.clone().set("listen.admin", &places[0].1).set("listen.kafka", &places[1].1).start()?;
        run(Command::new(&programs()?.duramenctl).args(command("token")))?;
        if is_second {
            let token = std::fs::read_to_string(directory.path().join("data/admin.token"))?;
            let options = [
                "-Xsecurity.protocol=SASL_SSL",
                "-Xssl.endpoint.identification.algorithm=https",
                &format!("-Xssl.ca.location={here}/node.pem"),
                "-Xsasl.mechanism=PLAIN",
                "-Xsasl.username=default",
                &format!("-Xsasl.password={}", token.trim()),
            ];
            check_kafka_brokers(&[replaced("127.0.0.1:9092", &places)], &options)?;
            check_prometheus_scrapes(
                1,
                &first["services"],
                "deploy/docker/prometheus.secure.yml",
                directory.path(),
                &places,
            )?;
        }
    }
    Ok(())
}

/// Merges `compose.cluster.yaml` into `compose.yaml` as Compose does, and runs the result.
#[test]
fn cluster_override_forms_a_three_node_cluster() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let second = yaml(&workspace().join("deploy/docker/compose.cluster.yaml"))?;
    let (Some(first), Some(second)) = (compose()?, second) else { return Ok(()) };
    let alone = &first["services"];
    let services = &second["services"];
    let names = ["duramen", "duramen-2", "duramen-3"];
    let mut published = BTreeSet::new();
    for name in names {
        let service = if name == "duramen" { &alone[name] } else { &services[name] };
        for same in ["image", "command", "depends_on", "stop_grace_period", "read_only", "cap_drop"] {
            ensure!(!service[same].is_null() && service[same] == alone["duramen"][same], "{name}: {same}");
        }
        for port in words(&service["ports"]) {
            ensure!(port.starts_with("127.0.0.1:") && published.insert(port), "{name}: {port}");
        }
        ensure!(words(&service["volumes"]) == [format!("{name}:/var/lib/duramen")], "{name}: {service:#}");
        ensure!(name == "duramen" || second["volumes"].get(name).is_some(), "there is no volume {name}");
    }
    let watched = words(&services["prometheus"]["volumes"]);
    let [file] = watched[..] else { bail!("{watched:?}") };
    let (file, mounted) = file.split_once(':').context("it is mounted")?;
    let instead = words(&alone["prometheus"]["volumes"]);
    ensure!(
        instead.iter().any(|volume| volume.ends_with(&format!(":{mounted}"))),
        "{mounted} replaces nothing"
    );

    let directory = tempfile::tempdir()?;
    let ports = [7700, 7701, 7702, 9092, 9094];
    let of_nodes = names.iter().flat_map(|name| ports.map(|port| format!("{name}:{port}")));
    let shared = map_to_local_ports(std::iter::once("minio:9000".to_owned()).chain(of_nodes))?;
    let Some(_store) = start_minio(alone, directory.path(), &shared[0].1)? else { return Ok(()) };
    let mut starting = Vec::new();
    for name in names {
        let mut environment = alone["duramen"]["environment"].clone();
        let of_cluster = services[name]["environment"].as_object().context("it has an environment")?;
        let all = environment.as_object_mut().context("it has an environment")?;
        let before = all.len();
        all.extend(of_cluster.clone());
        ensure!(name == "duramen" || *all == *of_cluster, "{name} lacks something of the first: {all:#?}");
        ensure!(all.len() == before + 4, "{name}: {all:#?}");
        for variable in all.keys() {
            check_variable("compose.cluster.yaml", variable);
        }
        let own = ports.map(|port| (format!("0.0.0.0:{port}"), replaced(&format!("{name}:{port}"), &shared)));
        let on_host =
            published_addresses(if name == "duramen" { &alone[name] } else { &services[name] }, &own);
        let addresses = [shared.as_slice(), &own, &on_host].concat();
        // Tests share the machine, and its load must not trigger elections.
        let node = node(&environment, &directory.path().join(name), &addresses)?
            .set("cluster.lease", duramen_tests::LEASE);
        starting.push(std::thread::spawn(|| node.start()));
    }
    let nodes: Vec<_> =
        starting.into_iter().map(|node| node.join().expect("it doesn't panic")).collect::<Result<_>>()?;
    let wait = ["cluster", "wait-healthy", "--wait", "2m", "--admin"];
    run(Command::new(&programs()?.duramenctl).args(wait).arg(nodes[0].admin_url()))?;
    let status = nodes[0].admin_page("/cluster")?;
    ensure!(status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3), "{status}");
    for port in [9092, 9094] {
        check_kafka_brokers(&names.map(|name| replaced(&format!("{name}:{port}"), &shared)), &[])?;
    }
    let file = format!("deploy/docker/{}", file.trim_start_matches("./"));
    check_prometheus_scrapes(3, alone, &file, directory.path(), &shared)
}
