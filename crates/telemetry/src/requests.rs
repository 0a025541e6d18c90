//! Request metrics for both ports and protocols, by endpoint: requests in flight, and finished requests by status.

use std::collections::HashMap;
use std::sync::Arc;

use metrics::{Counter, Gauge};
use parking_lot::{Mutex, RwLock};

use super::metrics::Registry;
use super::names;

/// The endpoint of a request. It is always a declared route and never client input, which bounds the number of series.
#[derive(Debug, Clone, Copy)]
pub enum Endpoint<'a> {
    /// The method and the route template, like `/v1/tenants/{tenant}/streams`.
    Http(&'static str, &'a str),
    /// The service and method, like `duramen.v1.Log/Append`.
    Grpc(&'a str),
    /// The request matched no route.
    Unknown(Protocol),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    Http,
    Grpc,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    Http(u16),
    Grpc(tonic::Code),
    /// The client disconnected before there was a response.
    Unanswered,
}

/// The series of all endpoints that have received a request.
pub struct Requests {
    registry: Arc<Registry>,
    /// Keyed by protocol and HTTP method, then by route.
    endpoints: RwLock<HashMap<(Protocol, &'static str), Routes>>,
}

type Routes = HashMap<Box<str>, Arc<Series>>;

struct Series {
    registry: Arc<Registry>,
    protocol: Protocol,
    endpoint: String,
    in_flight: Gauge,
    /// The counters by status. A list is enough, because an endpoint returns few distinct statuses.
    ended: Mutex<Vec<(Ended, Counter)>>,
}

impl Endpoint<'_> {
    const fn key(&self) -> ((Protocol, &'static str), &str) {
        match *self {
            Self::Http(method, route) => ((Protocol::Http, method), route),
            Self::Grpc(call) => ((Protocol::Grpc, ""), call),
            Self::Unknown(protocol) => ((protocol, ""), "other"),
        }
    }
}

impl Protocol {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Grpc => "grpc",
        }
    }
}

impl Ended {
    fn text(self) -> String {
        match self {
            Self::Http(status) => status.to_string(),
            // The gRPC specification writes `NOT_FOUND` where tonic writes `NotFound`.
            Self::Grpc(code) => {
                let mut text = String::new();
                for letter in format!("{code:?}").chars() {
                    if letter.is_ascii_uppercase() && !text.is_empty() {
                        text.push('_');
                    }
                    text.push(letter.to_ascii_uppercase());
                }
                text
            }
            Self::Unanswered => "unanswered".to_owned(),
        }
    }
}

impl Requests {
    pub(super) fn new(registry: Arc<Registry>) -> Self {
        Self { registry, endpoints: RwLock::default() }
    }

    /// Starts measuring a request. It counts as in flight until the result is dropped.
    pub fn begin(&self, endpoint: Endpoint<'_>) -> Asked {
        let (group, route) = endpoint.key();
        let known = self.endpoints.read().get(&group).and_then(|routes| routes.get(route)).cloned();
        let series = known.unwrap_or_else(|| self.add(group, route));
        series.in_flight.increment(1.0);
        Asked { series, ended: Ended::Unanswered }
    }

    fn add(&self, group: (Protocol, &'static str), route: &str) -> Arc<Series> {
        let (protocol, method) = group;
        let endpoint = if method.is_empty() { route.to_owned() } else { format!("{method} {route}") };
        let mut endpoints = self.endpoints.write();
        let routes = endpoints.entry(group).or_default();
        let series = routes.entry(route.into()).or_insert_with(|| {
            let in_flight =
                self.registry.gauge_with(names::REQUESTS_IN_FLIGHT, &[protocol.as_str(), &endpoint]);
            let registry = Arc::clone(&self.registry);
            Arc::new(Series { registry, protocol, endpoint, in_flight, ended: Mutex::default() })
        });
        Arc::clone(series)
    }
}

/// A request in flight. It is counted as finished when it is dropped.
pub struct Asked {
    series: Arc<Series>,
    ended: Ended,
}

impl std::fmt::Debug for Requests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Asked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asked").field("ended", &self.ended).finish_non_exhaustive()
    }
}

impl Asked {
    /// Sets the status that the request is counted under. A later call overrides it.
    pub const fn ends(&mut self, ended: Ended) {
        self.ended = ended;
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let series = &*self.series;
        series.in_flight.decrement(1.0);
        let mut all = series.ended.lock();
        if let Some((_, counter)) = all.iter().find(|(ended, _)| *ended == self.ended) {
            counter.increment(1);
            return;
        }
        let labels = [series.protocol.as_str(), &series.endpoint, &self.ended.text()];
        let counter = series.registry.counter_with(names::REQUESTS, &labels);
        counter.increment(1);
        all.push((self.ended, counter));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metrics;

    #[test]
    fn request_is_in_flight_and_then_counted_by_status() {
        let metrics = Metrics::new();
        let read = Endpoint::Http("GET", "/v1/x/{x}");
        let mut one = metrics.requests().begin(read);
        let two = metrics.requests().begin(read);
        one.ends(Ended::Http(200));
        drop(one);
        let mut call = metrics.requests().begin(Endpoint::Grpc("duramen.v1.Log/Append"));
        call.ends(Ended::Grpc(tonic::Code::NotFound));
        drop(call);
        let mut call = metrics.requests().begin(Endpoint::Grpc("duramen.v1.Log/Append"));
        call.ends(Ended::Grpc(tonic::Code::Ok));
        drop(call);
        let text = metrics.render();
        drop(two);
        let http = "protocol=\"http\",endpoint=\"GET /v1/x/{x}\"";
        let grpc = "protocol=\"grpc\",endpoint=\"duramen.v1.Log/Append\"";
        for line in [
            format!("duramen_requests_in_flight{{{http}}} 1"),
            format!("duramen_requests_in_flight{{{grpc}}} 0"),
            format!("duramen_requests_total{{{http},status=\"200\"}} 1"),
            format!("duramen_requests_total{{{grpc},status=\"NOT_FOUND\"}} 1"),
            format!("duramen_requests_total{{{grpc},status=\"OK\"}} 1"),
        ] {
            assert!(text.contains(&line), "{line} is not in\n{text}");
        }
        let text = metrics.render();
        assert!(
            text.contains(&format!("duramen_requests_total{{{http},status=\"unanswered\"}} 1")),
            "{text}"
        );
        assert!(text.contains(&format!("duramen_requests_in_flight{{{http}}} 0")), "{text}");
    }
}
