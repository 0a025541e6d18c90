# Common tasks. Run `just` to list them. If you don't have `just`, copy a recipe's commands into a shell.

cargo_bin := env_var_or_default("CARGO_HOME", env_var_or_default("HOME", "") / ".cargo") / "bin"

_default:
    @just --list

# Build the four binaries with optimisation and copy them to ~/.cargo/bin, or to the given directory
install directory=cargo_bin:
    cargo build --release --locked --workspace --bins
    for binary in duramen duramenctl duramen-restore duramen-archiver; do \
        install -D -t {{ quote(directory) }} "${CARGO_TARGET_DIR:-target}/release/$binary" || exit; \
    done

# Run the static checks and the full tier of tests
check: && full
    cargo fmt --all --check
    cargo check --locked --manifest-path fuzz/Cargo.toml
    cargo clippy --workspace --all-targets -- -D warnings
    tests/api/check

# Apply clippy's automatic fixes and format the code
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# Run the default tier of tests, or the selected ones: `just test -p duramen-wal`
test *arguments="--workspace":
    cargo test {{ arguments }}

# Run the full tier of tests, in which a missing tool is a failure
full *arguments:
    DURAMEN_TESTS=full cargo test --workspace {{ arguments }}

# Run the unit tests of the default tier, with fewer random cases
quick *arguments:
    PROPTEST_CASES=8 cargo test --workspace --lib --bins -- {{ arguments }}

# Run the simulations as CI does, with seeds that the commit hash determines
sims-of-commit:
    DURAMEN_TESTS=full DURAMEN_SIM_FIRST=$((0x$(git rev-parse HEAD | cut -c1-7))) \
        cargo test --workspace --test seeded

# Check the protocol models exhaustively
models:
    specs/check

# Simulate compaction with many seeds
compaction seeds="3000":
    DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- compaction

# Simulate placement with many seeds, and with 50 nodes
placement seeds="5000":
    DURAMEN_PLACEMENT_CASES=10 DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- placement

# Simulate transactions with many seeds, and then run Kafka Streams, Kafka Connect and Flink
transactions seeds="5000":
    DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- transactions
    cargo build --release
    flink=$(tests/kafka/flink/build) && FLINK=$flink tests/kafka/check target/release -k test_exactly_once

# Simulate cluster restores with many seeds, and then restore three and six nodes under running Kafka clients
cluster-restores seeds="3000":
    DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- cluster_restores
    just kafka -o python_files=long_cluster_restores.py

# Simulate second archives with many seeds, kill the copy service 200 times, and fail over and back under running Kafka clients
second-archive seeds="3000":
    DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- second_archive
    DURAMEN_COPY_KILLS=200 DURAMEN_TESTS=full cargo test --workspace --test system -- second_archive
    just kafka -o python_files=long_second_archive.py

# Simulate instant restores with many seeds, and compare them with copies
references seeds="5000":
    DURAMEN_SIM_SEEDS={{ seeds }} DURAMEN_TESTS=full cargo test --release -p duramen-simulation --test seeded -- references
    DURAMEN_SIM_SEEDS=100 cargo test --workspace --test scripted -- instant_restores_equal_copies

# Simulate merging with many seeds, and then measure a year of one record a second
merging seeds="3000":
    DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- merging
    DURAMEN_MERGING_DAYS=365 cargo test --release -p duramen-simulation --test seeded -- merging

# Run the single-node simulation with one seed
sim seed:
    DURAMEN_SIM_SEED={{ seed }} cargo test --workspace --test seeded histories

# Run the single-node simulation with a range of seeds, each in its own process
sims first="1" count="100":
    DURAMEN_SIM_FIRST={{ first }} DURAMEN_SIM_SEEDS={{ count }} cargo test --workspace --test seeded histories

# Run the cluster simulation (three or five nodes) with one seed
sim-cluster seed:
    DURAMEN_SIM_SEED={{ seed }} cargo test --workspace --test seeded clusters

# Run the cluster simulation with a range of seeds: crashes, partitions, corruption, clock jumps, restores and upgrades
sim-clusters first="1" count="5000":
    DURAMEN_SIM_FIRST={{ first }} DURAMEN_SIM_SEEDS={{ count }} cargo test --release --workspace --test seeded clusters

# Run the topic simulation with one seed
sim-topic seed:
    DURAMEN_SIM_SEED={{ seed }} cargo test --workspace --test seeded topics

# Run the topic simulation with a range of seeds: every kind of restore, under running producers and consumers
sim-topics first="1" count="3000":
    DURAMEN_SIM_FIRST={{ first }} DURAMEN_SIM_SEEDS={{ count }} cargo test --release --workspace --test seeded topics

# Run all deployment tests, including the slow ones: Terraform against moto, systemd, ECS tasks and Helm (needs root)
deployments:
    tests/tools/install
    DURAMEN_TESTS=full cargo test --workspace --test system packaging:: -- --include-ignored
    tests/packages/check debug
    tests/systemd/check
    tests/ecs/run target/debug
    tests/helm/check target/debug
    for suite in terraform systemd helm; do tests/deployments/stamp record $suite; done

# Run the store conformance suite against Azurite and SeaweedFS, or one of them: `just stores azurite`
stores *names:
    tests/stores/check {{ names }}

# Run all tests with real Kafka clients on an optimised build, with 50 leader kills: `just kafka`, `just kafka -k leader_kills`
kafka *arguments:
    cargo build --release --locked --workspace --bins
    DURAMEN_KAFKA_KILLS="${DURAMEN_KAFKA_KILLS:-50}" tests/kafka/check "${CARGO_TARGET_DIR:-target}/release" {{ arguments }}

# Test mirrors against Apache Kafka on an optimised build, with 100 kills, and then restore whole clusters
mirrors:
    DURAMEN_KAFKA_KILLS=100 just kafka -k test_mirror -o faulthandler_timeout=3600
    flink=$(tests/kafka/flink/build) && older=$(tests/kafka/apache/older) && \
      FLINK=$flink OLDER_KAFKA=$older just kafka -o python_files=long_mirror.py -o faulthandler_timeout=3600

# Compare six real nodes with a model through faults and restores (needs root): `just checker --minutes 60`
checker *arguments:
    cargo build --release --locked --workspace --bins
    tests/checker/run "${CARGO_TARGET_DIR:-target}/release" {{ arguments }}

# Show that the tests and the checker find each planted bug (needs root), or some: `just planted-bugs --no-checker fsync`
planted-bugs *arguments:
    tests/planted-bugs/check {{ arguments }}

# Run the recovery tests and the simulations with encrypted archives: `just encrypted`, or `just encrypted 100` for fewer seeds
encrypted seeds="1000":
    #!/usr/bin/env bash
    set -euo pipefail
    export DURAMEN_TESTS=full DURAMEN_TEST_KEY=file:$PWD/tests/tests/golden/encrypted/test.key
    cargo test --workspace --test system -- recovery::
    DURAMEN_SIM_SEEDS={{ seeds }} cargo test --release -p duramen-simulation --test seeded -- histories clusters
    cargo test --release -p duramen-simulation --test seeded --test scripted -- expiry merging salvage power_cuts store_faults

# Run the suites on nodes that send every operation on a data shard to a peer
remote-shards:
    FAILPOINTS=shards.remote=return DURAMEN_TESTS=full cargo test --workspace --no-fail-fast --test interfaces --test system --test seeded
    FAILPOINTS=shards.remote=return tests/kafka/check target/debug -m 'not slow'

# Run all tests of the web console on an optimised build, and save screenshots in target/screenshots
console *arguments:
    cargo build --release --locked --workspace --bins
    SCREENSHOTS=target/screenshots tests/console/check "${CARGO_TARGET_DIR:-target}/release" -s {{ arguments }}

# Compare tables with their topics in longer histories of kills, trims, failovers and full disks (needs root)
tables seeds="10":
    for seed in $(seq {{ seeds }}); do \
        DURAMEN_TESTS=full DURAMEN_TABLE_SEED=$seed DURAMEN_TABLE_ROUNDS=5 cargo test --workspace --test system tables::faults || exit; \
    done

# Run the demo: append records, delete a stream, lose the disk and restore both
demo *arguments:
    cargo run -- demo {{ arguments }}

# Run benchmarks: `just bench --list`, `just bench append-1 batches`
bench *arguments:
    cargo run --release -p duramen-bench -- {{ arguments }}

# Build a tarball and a Debian package in target/package
package:
    deploy/package

# Run everything that CI runs, including the tests against MinIO
ci:
    bash .ci/run

# Run every test and static check, including those that CI omits, and fail if a test is skipped (needs root); or only some steps
everything *steps:
    bash .ci/run --everything {{ steps }}
