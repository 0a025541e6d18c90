//! Turns the results of the probes into a report. There is no I/O here.

use std::collections::BTreeMap;
use std::fmt;

use duramen_replication::time::LARGEST_SKEW;
use serde::Serialize;

use super::probe::{Failure, Peer};
use super::responder::Description;

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    Name,
    Port,
    Certificate,
    Clock,
    Settings,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    #[default]
    Ok,
    Warning,
    Failed,
}

#[derive(Debug, Serialize)]
struct Finding {
    check: Check,
    outcome: Outcome,
    detail: String,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    /// The worst outcome of any finding.
    outcome: Outcome,
    addresses: BTreeMap<String, Vec<Finding>>,
}

impl Report {
    pub(crate) fn has_passed(&self) -> bool {
        self.outcome != Outcome::Failed
    }

    pub(super) fn add(&mut self, address: &str, check: Check, outcome: Outcome, detail: impl ToString) {
        self.outcome = self.outcome.max(outcome);
        self.addresses.entry(address.to_owned()).or_default().push(Finding {
            check,
            outcome,
            detail: detail.to_string(),
        });
    }

    pub(super) fn add_peers(
        &mut self,
        own: &Description,
        is_listening: bool,
        has_tls: bool,
        results: impl Iterator<Item = (String, Result<Peer, Failure>)>,
    ) {
        let mut listed = BTreeMap::new();
        for (address, result) in results {
            let peer = match result {
                Ok(peer) => peer,
                Err(failure) => {
                    let check = match failure {
                        Failure::Name(_) => Check::Name,
                        Failure::Tls(_) => Check::Certificate,
                        Failure::Connect(_) | Failure::Silent | Failure::Protocol(_) => Check::Port,
                    };
                    self.add(&address, check, Outcome::Failed, failure);
                    continue;
                }
            };
            let other = &peer.description;
            let twin =
                own.join.contains(&address).then(|| listed.insert(other.process, address.clone())).flatten();
            let is_own =
                if is_listening { other.process == own.process } else { peer.node_version.is_some() };
            let (outcome, detail) = match twin {
                Some(twin) => (Outcome::Failed, format!("it leads to the same process as {twin}; list each node once")),
                None if address == own.address && !is_own => (Outcome::Failed, "this machine's own address leads to another process; correct listen.peers or listen.advertise_peers".to_owned()),
                None if other.address != address && other.address != peer.socket.to_string() => (Outcome::Warning, format!("it advertises itself as {}, which must be reachable too (listen.advertise_peers)", other.address)),
                None => (Outcome::Ok, format!("it resolves to {}", peer.socket.ip())),
            };
            self.add(&address, Check::Name, outcome, detail);
            self.add_connection(&address, own, &peer, has_tls);
            self.compare(&address, own, &peer);
        }
    }

    fn add_connection(&mut self, address: &str, own: &Description, peer: &Peer, has_tls: bool) {
        let responder = match &peer.node_version {
            Some(version) => &format!("a node of release {version}"),
            None if peer.description.process == own.process => "this process",
            None => "another check",
        };
        self.add(
            address,
            Check::Port,
            Outcome::Ok,
            format!("{responder} responds in {:.1?}", peer.round_trip),
        );
        if has_tls {
            self.add(address, Check::Certificate, Outcome::Ok, "each side accepts the other's certificate");
        } else if !peer.socket.ip().is_loopback() {
            self.add(
                address,
                Check::Certificate,
                Outcome::Warning,
                "the connection is not encrypted or authenticated; set [peers]",
            );
        }
    }

    fn compare(&mut self, address: &str, own: &Description, peer: &Peer) {
        let offset = peer.clock_offset.abs();
        let direction = if peer.clock_offset < 0.0 { "behind" } else { "ahead" };
        let clock = format!("its clock is {offset:.3} s {direction}");
        // A node whose clock is further ahead doesn't lead.
        let limit = LARGEST_SKEW / 2;
        if offset > (limit + peer.round_trip / 2).as_secs_f64() {
            self.add(
                address,
                Check::Clock,
                Outcome::Failed,
                format!("{clock}, and the limit is {limit:?}; run NTP on both machines"),
            );
        } else {
            self.add(address, Check::Clock, Outcome::Ok, clock);
        }
        let other = &peer.description;
        // A node without the setting adopts the count of a running cluster, but bootstraps with the default.
        if own.shards != other.shards && (own.shards.is_some() || peer.node_version.is_none()) {
            let [theirs, ours] = [other.shards, own.shards]
                .map(|count| count.map_or("not set".to_owned(), |count| count.to_string()));
            self.add(
                address,
                Check::Settings,
                Outcome::Failed,
                format!("cluster.shards is {theirs} there, and {ours} here"),
            );
        }
        if let Some(theirs) = other.archive.as_ref()
            && other.archive != own.archive
        {
            self.add(
                address,
                Check::Settings,
                Outcome::Failed,
                format!("it has another archive ({theirs}); give every node the same one"),
            );
        }
        if !other.join.is_empty() && other.join != own.join {
            self.add(
                address,
                Check::Settings,
                Outcome::Warning,
                format!("its cluster.join is {:?}; use the same list on every node", other.join),
            );
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |value: &dyn fmt::Debug| format!("{value:?}").to_lowercase();
        for (address, findings) in &self.addresses {
            writeln!(f, "{address}")?;
            for Finding { check, outcome, detail } in findings {
                writeln!(f, "  {:12} {:8} {detail}", word(check), word(outcome))?;
            }
        }
        writeln!(
            f,
            "{}",
            if self.has_passed() {
                "all checks have passed; `duramen-restore check` tests the archive"
            } else {
                "fix the failed checks, and run this again"
            }
        )
    }
}
