//! The last test target prints the object store and the skipped tests. It has no harness, which would hide its output.

fn main() -> anyhow::Result<()> {
    println!("\n{}", duramen_tests::object_store_used()?);
    for (reason, tests) in duramen_testing::take_skips() {
        println!("{:4} skipped: {reason}", tests.len());
    }
    if !duramen_testing::is_full_tier() {
        println!(
            "This was the default tier, with small random samples. The lines above that start with SKIPPED name the tests."
        );
        println!("To run one of them:  cargo test --workspace NAME");
        println!("To run all of them:  tests/tools/install && DURAMEN_TESTS=full cargo test --workspace");
    }
    println!(
        "Real Kafka clients, the console in a browser and slow deployment tests run separately:  just kafka; just console; just deployments"
    );
    Ok(())
}
