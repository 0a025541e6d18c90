//! Port allocation for processes that need to know their port before they start.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result};

/// The range lies below the kernel's ephemeral ports, so no other test is assigned a port while its owner is starting or down.
const FIRST_PORT: u32 = 15_000;
const PORT_COUNT: u32 = 17_000;

/// Returns free loopback addresses that this process has not handed out before.
pub fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Each process starts at a different offset in the range.
    let begin = std::process::id() % PORT_COUNT * 1009;
    let mut free = (0..PORT_COUNT).filter_map(|_| {
        let port =
            u16::try_from(FIRST_PORT + (begin + TRIED.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT).ok()?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?.local_addr().ok()
    });
    let mut addresses = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); N];
    for address in &mut addresses {
        *address = free.next().context("no loopback port is free")?;
    }
    Ok(addresses)
}
