//! The last test target of this package prints which object store the other tests ran against. It has no harness, because the harness hides
//! the output of a passing test.

use std::process::ExitCode;

fn main() -> ExitCode {
    match duramen_tests::object_store_used() {
        Ok(sentence) => {
            println!("\n{sentence}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("\n{error:#}");
            ExitCode::FAILURE
        }
    }
}
