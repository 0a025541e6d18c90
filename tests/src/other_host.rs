//! A simulated remote host.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{run, skip};

const MAC: &str = "02:00:00:00:00:02";

/// A network namespace, connected to this one by a veth pair. Both are deleted on drop.
#[derive(Debug)]
pub struct OtherHost {
    name: String,
    network: [u8; 3],
}

impl OtherHost {
    /// Creates the namespace. Returns `None` if this machine doesn't permit it (see [`skip`]).
    pub fn start() -> Result<Option<Self>> {
        let number = std::process::id();
        let [.., high, low] = number.to_be_bytes();
        let host = Self { name: format!("duramen{number}"), network: [10, high, low] };
        if let Err(error) = host.set_up() {
            skip(format_args!("no network namespace can be made: {error:#}"));
            return Ok(None);
        }
        Ok(Some(host))
    }

    fn set_up(&self) -> Result<()> {
        let Self { name, .. } = self;
        // Interface names must be short.
        let here = format!("{name}a");
        let there = format!("{name}b");
        ip(&["netns", "add", name])?;
        ip(&["link", "add", &here, "type", "veth", "peer", "name", &there, "netns", name])?;
        ip(&["addr", "add", &format!("{}/24", self.here()), "dev", &here])?;
        ip(&["link", "set", &here, "up"])?;
        ip(&["-n", name, "addr", "add", &format!("{}/24", self.there()), "dev", &there])?;
        ip(&["-n", name, "link", "set", &there, "address", MAC, "up"])?;
        // With a permanent neighbour entry there are no ARP requests, whose failure would reveal that the host is gone.
        let forever = ["lladdr", MAC, "dev", &here, "nud", "permanent"];
        ip(&[&["neigh", "replace", &self.there().to_string()], &forever[..]].concat())
    }

    /// Returns the local address, as seen from the other host.
    pub fn here(&self) -> Ipv4Addr {
        let [a, b, c] = self.network;
        Ipv4Addr::new(a, b, c, 1)
    }

    fn there(&self) -> Ipv4Addr {
        let [a, b, c] = self.network;
        Ipv4Addr::new(a, b, c, 2)
    }

    /// Returns a command that runs `program` on the other host.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name]).arg(program);
        command
    }

    /// Disconnects the host silently: packets to it get no reply, and packets from it are lost.
    pub fn vanish(&self) -> Result<()> {
        ip(&["-n", &self.name, "addr", "flush", "dev", &format!("{}b", self.name)])
    }
}

impl Drop for OtherHost {
    fn drop(&mut self) {
        // Deleting one end of a veth pair deletes the other end too.
        let _ = ip(&["netns", "delete", &self.name]);
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    let output = run(Command::new("ip").args(arguments));
    output.map(drop).with_context(|| arguments.join(" "))
}
