//! Discovers the settings of the node on this machine from the environment and the configuration file.

use std::path::PathBuf;

use crate::environment;

/// The paths of the local node's bootstrap token and certificate.
pub struct LocalNode {
    pub token: PathBuf,
    pub certificate: Option<PathBuf>,
}

impl LocalNode {
    pub fn find() -> Self {
        let files = environment("DURAMEN_CONFIG")
            .into_iter()
            .chain(["duramen.toml", "/etc/duramen/duramen.toml"].map(String::from));
        let text =
            files.flat_map(|file| duramen_client::text::read(file.as_ref())).next().unwrap_or_default();
        let file: toml::Table = text.parse().unwrap_or_default();
        let setting = |section: &str, key: &str| {
            let set = environment(&format!("DURAMEN_{section}__{key}").to_uppercase()).map(PathBuf::from);
            set.or_else(|| Some(file.get(section)?.get(key)?.as_str()?.into()))
        };
        let data = setting("node", "data").unwrap_or_else(|| "duramen-data".into());
        Self {
            token: setting("access", "admin_token_file").unwrap_or_else(|| data.join("admin.token")),
            certificate: setting("listen", "certificate"),
        }
    }
}
