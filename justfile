# Everyday commands; `just` alone lists them. Each is what stands here, so that `just` is a convenience and no need.

_default:
    @just --list

# The static checks and all tests, with larger simulation samples than in CI. Run it before you resolve an issue
check: && test
    cargo fmt --all --check
    cargo check --locked --manifest-path fuzz/Cargo.toml
    cargo clippy --workspace --all-targets -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items

# Mend what can be mended by itself
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# All tests, or those of the arguments: `just test -p duramen-wal`
test *arguments="--workspace":
    cargo test {{ arguments }}

# The tests beside the code, with fewer random cases and without those that try every bit, step or store
quick *arguments:
    PROPTEST_CASES=8 RUST_TEST_THREADS=6 cargo test --workspace --lib --bins -- {{ arguments }} \
        --skip every_bit_flip --skip every_corrupt_or_missing --skip power_cut_at_any_operation --skip power_cut_during_recovery \
        --skip at_any_object --skip restore_is_exact --skip _conforms

# One random history of a node on a simulated machine
sim seed:
    DURAMEN_SIM_SEED={{ seed }} cargo test -p duramen-simulation --test histories

# Many of them, each in a process of its own
sims first="1" count="100":
    DURAMEN_SIM_FIRST={{ first }} DURAMEN_SIM_COUNT={{ count }} cargo test -p duramen-simulation --test histories

# One random history of three or five simulated nodes
sim-cluster seed:
    DURAMEN_SIM_CLUSTER_SEED={{ seed }} cargo test -p duramen-simulation --test clusters

# A range of cluster histories, with crashes, partitions, corrupted disks, clock jumps and restores
sim-clusters first="1" count="5000":
    DURAMEN_SIM_FIRST={{ first }} DURAMEN_SIM_CLUSTERS={{ count }} cargo test --release -p duramen-simulation --test clusters

# The demo: append, archive, a mishap, a branch before it, a rebuilt node
demo *arguments:
    cargo run --profile quick -- demo {{ arguments }}

# Measures a node beside the ceilings of this machine: `just bench --list`, `just bench append-1 batches`
bench *arguments:
    cargo run --release -p duramen-bench -- {{ arguments }}

# A release archive and a Debian package, in target/package
package:
    deploy/package

# What CI runs, MinIO and all
ci:
    bash .ci/run
