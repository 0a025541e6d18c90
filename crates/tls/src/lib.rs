//! The TLS code that nodes, clients and object store connections share: certificate and key files, trust in a server, and clients' names.

mod alert;
mod client_name;
mod fields;
mod file;
mod key_pair;
mod pem;
mod provider;
mod trust;
mod trust_store;

pub use self::alert::is_certificate_alert;
pub use self::client_name::{ClientName, InvalidClientName};
pub use self::fields::certificate_fields;
#[doc(hidden)]
pub use self::file::encrypted_key;
pub use self::file::{CertificateFile, FileError, KeyFile};
#[doc(hidden)]
pub use self::key_pair::client_identity;
pub use self::key_pair::{KeyPairError, pair_key};
#[doc(hidden)]
pub use self::provider::crypto_provider;
pub use self::trust::{Pinning, client_config};
#[doc(hidden)]
pub use self::trust_store::trust_store_config;
