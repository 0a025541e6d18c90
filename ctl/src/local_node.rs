//! Discovers the settings of the node on this machine from the environment and the node's files.

use std::path::{Path, PathBuf};

use duramen_client::text::read_small;

use crate::environment;

const PACKAGED_CONFIG: &str = "/etc/duramen/duramen.toml";

/// The paths of the local node's bootstrap token and certificate.
pub struct LocalNode {
    pub token: PathBuf,
    pub certificate: Option<PathBuf>,
}

impl LocalNode {
    pub fn find() -> Self {
        let files = environment("DURAMEN_CONFIG")
            .into_iter()
            .chain(["duramen.toml", PACKAGED_CONFIG].map(String::from));
        let (path, text) = files
            .filter_map(|file| read_small(file.as_ref()).ok().map(|text| (file, text)))
            .next()
            .unwrap_or_default();
        // systemd gives the packaged node the variables in duramen.env, beside its configuration file.
        let variables = read_small(&Path::new(&path).with_extension("env")).unwrap_or_default();
        let file: toml::Table = text.parse().unwrap_or_default();
        let setting = |section: &str, key: &str| {
            let name = format!("DURAMEN_{section}__{key}").to_uppercase();
            let set = environment(&name).or_else(|| assigned(&variables, &name)).map(PathBuf::from);
            set.or_else(|| Some(file.get(section)?.get(key)?.as_str()?.into()))
        };
        let data = setting("node", "data").unwrap_or_else(|| "duramen-data".into());
        Self {
            token: setting("access", "admin_token_file").unwrap_or_else(|| data.join("admin.token")),
            certificate: setting("listen", "certificate"),
        }
    }
}

/// Returns the last value that an environment file assigns to a variable.
fn assigned(file: &str, name: &str) -> Option<String> {
    let value = file.lines().rev().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='))?;
    Some(value.trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
}
