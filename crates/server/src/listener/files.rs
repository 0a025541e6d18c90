//! The process's open file limit, and the share of it that connections may use.

use duramen_config::Listen;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// File descriptors reserved for the WAL, its readers and object store requests. The WAL stops if it can't open its next file.
const RESERVED_FILES: u64 = 500;
/// The minimum connection limit of each port.
const MIN_CONNECTIONS: u64 = 16;

/// Raises the soft limit on open files to the hard limit. Shells and service managers often set a much lower soft limit.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        // Some systems enforce a lower limit of their own. The current limit still works, with fewer connections.
        tracing::debug!(%error, ?limit, "failed to raise the open file limit");
    }
}

/// The settings of the client port and the admin port, with their connection limits reduced to fit the open file limit.
pub(super) fn fit(listen: &Listen) -> [Listen; 2] {
    let open = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    // Each Kafka port gets the same limit as the client port.
    let [clients, admin] = shares(open);
    let ports = 1 + listen.kafka_addresses().iter().flatten().count() as u64;
    let fitted = [(clients / ports).max(MIN_CONNECTIONS), admin]
        .map(|most| listen.connections.min(usize::try_from(most).unwrap_or(usize::MAX)));
    if fitted.iter().any(|most| *most < listen.connections) {
        tracing::warn!(
            open_files = open,
            clients = fitted[0],
            operators = fitted[1],
            "the open file limit is too low for listen.connections, so fewer connections will be \
             accepted; raise the limit (`ulimit -Hn`, or LimitNOFILE in a systemd unit)"
        );
    }
    fitted.map(|connections| Listen { connections, ..listen.clone() })
}

/// Splits an open file limit into the connection limits of the client port, which gets three quarters, and the admin port.
fn shares(open: u64) -> [u64; 2] {
    let free = open.saturating_sub(RESERVED_FILES);
    [free - free / 4, free / 4].map(|share| share.max(MIN_CONNECTIONS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limits_reserve_files_for_the_wal() {
        assert_eq!(shares(1024), [393, 131]);
        assert_eq!(shares(300), [MIN_CONNECTIONS; 2]);
        let [clients, operators] = shares(65_536);
        assert!(clients + operators + RESERVED_FILES == 65_536 && operators > 4096);
        assert!(shares(u64::MAX).iter().all(|share| *share > 1 << 60));
    }

    #[test]
    fn raise_limit_reaches_the_hard_limit() {
        raise_limit();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
