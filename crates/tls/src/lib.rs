//! The TLS code that nodes, clients and object store connections share: certificate and key files, and trust in a server.

mod file;
mod pem;
mod trust;

pub use self::file::{CertificateFile, FileError, KeyFile};
pub use self::trust::{Pinning, client_config};
