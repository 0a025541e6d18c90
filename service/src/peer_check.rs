//! `duramen doctor --peers`: checks that this machine could form a cluster with the others.
//!
//! It listens on the peer port in place of the node, so each address may lead to a running node or to another check.

mod findings;
mod probe;
mod responder;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use duramen_config::Config;
use duramen_config::tls::Certificate;
use duramen_replication::peers::{Network as _, Tcp};
use futures::future::{OptionFuture, join_all};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub(crate) use self::findings::Report;
use self::findings::{Check, Outcome};
use self::probe::Prober;
use self::responder::{Description, Responder};
use crate::server::Listeners;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long the check keeps responding after it has finished, so that the last responses reach the other machines.
const LINGER: Duration = Duration::from_secs(1);

/// Waits for the other machines for up to `patience`.
pub(crate) async fn run(config: &Config, patience: Duration) -> Report {
    let own = Description::of(config);
    let mut report = Report::default();
    let certificate = match Certificate::of_peers(&config.peers) {
        Ok(certificate) => certificate,
        Err(reason) => {
            report.add(&own.address, Check::Certificate, Outcome::Failed, reason);
            return report;
        }
    };
    let network = Tcp::new(certificate.clone());
    let port = network.bind(config.peers_address()).await;
    let prober = Prober {
        network: &network,
        certificate: certificate.as_deref(),
        own: &own,
        deadline: Instant::now() + patience,
    };
    match &port {
        Ok(_) => check_listeners(config, &own.address, &mut report).await,
        // The probe of the machine's own address shows whether a node has the port.
        Err(error) if error.kind() == ErrorKind::AddrInUse => {}
        Err(error) => report.add(&own.address, Check::Port, Outcome::Failed, error),
    }
    let is_listening = port.is_ok();
    let responder = Arc::new(Responder::new(own.clone()));
    let serve = port.ok().map(|port| port.serve(responder.clone(), CancellationToken::new()));
    let check = async {
        let mut addresses = own.join.clone();
        addresses.insert(own.address.clone());
        let results = join_all(addresses.iter().map(|address| prober.probe(address))).await;
        let awaited =
            || results.iter().flatten().filter(|peer| is_listening && responder.awaits(&peer.description));
        while awaited().next().is_some() && Instant::now() < prober.deadline {
            sleep(RETRY_INTERVAL).await;
        }
        sleep(LINGER).await;
        for peer in awaited() {
            let reason =
                format!("that machine has not reached this one at {}; see its own report", own.address);
            report.add(&peer.description.address, Check::Port, Outcome::Failed, reason);
        }
        report.add_peers(&own, is_listening, certificate.is_some(), addresses.into_iter().zip(results));
    };
    tokio::select! {
        Some(()) = OptionFuture::from(serve) => {}
        () = check => {}
    }
    report
}

/// Checks the client, admin and Kafka ports, and their certificate.
async fn check_listeners(config: &Config, address: &str, report: &mut Report) {
    match Certificate::of_listeners(&config.listen) {
        Ok(certificate) => {
            for warning in certificate.iter().flat_map(|certificate| certificate.warnings()) {
                report.add(address, Check::Certificate, Outcome::Warning, warning);
            }
        }
        Err(reason) => return report.add(address, Check::Certificate, Outcome::Failed, reason),
    }
    if let Err(error) = Listeners::bind(&config.listen).await {
        report.add(address, Check::Port, Outcome::Failed, error);
    }
}
