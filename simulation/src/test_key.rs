//! Lets every simulation run with an encrypted archive.

use duramen_archive::Store;

pub(crate) const VARIABLE: &str = "DURAMEN_TEST_KEY";

/// Gives the store the key that `DURAMEN_TEST_KEY` names as `file:PATH`, if that variable is set.
pub fn with_test_key(store: Store) -> Store {
    match std::env::var(VARIABLE) {
        Ok(key) => store.with_key(key.parse().expect("DURAMEN_TEST_KEY is file:PATH")),
        Err(_) => store,
    }
}
