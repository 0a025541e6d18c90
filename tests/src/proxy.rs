//! A real reverse proxy.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use crate::{Deadline, Process, tool};

/// A running nginx or HAProxy; killed when dropped.
#[derive(Debug)]
pub struct Proxy {
    _process: Process,
    _directory: TempDir,
}

impl Proxy {
    /// Starts `nginx` or `haproxy`, and waits until it listens on `address`. For nginx, `config` is the inside of the `http` block.
    ///
    /// Returns `None` if the program is missing (see [`tool()`]).
    pub fn start(name: &str, config: &str, address: SocketAddr) -> Result<Option<Self>> {
        let Some(program) = tool(name)? else { return Ok(None) };
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("config");
        let mut command = Command::new(program);
        if name == "nginx" {
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                .map(|kind| format!("{kind}_temp_path {kind};"))
                .concat();
            let main = "daemon off; master_process off; pid pid; error_log stderr; events {}";
            std::fs::write(&file, format!("{main} http {{ access_log off; {paths}\n{config} }}"))?;
            command.args(["-e", "stderr", "-p"]).arg(directory.path()).arg("-c");
        } else {
            std::fs::write(&file, config)?;
            command.args(["-db", "-n", "100", "-f"]);
        }
        let mut process = Process::start(name, command.arg(file))?;
        process.wait_until(Deadline::after_secs(60), || Ok(TcpStream::connect(address)?))?;
        Ok(Some(Self { _process: process, _directory: directory }))
    }
}
