//! Searches all partitions of a topic in log-time order, one page at a time (ADR 42).
//!
//! | Module | Job |
//! | --- | --- |
//! | `scan` | reading the partitions, locally and from the archive |
//! | `newest` | the last records before a position |
//! | `merge` | ordering the matches within bounded memory |
//! | `filter`, `conditions`, `escapes` | finding the matches in batches |
//! | `span` | the offsets that times and positions select |
//! | `token` | what any node needs to continue a search |

mod conditions;
mod escapes;
mod filter;
mod merge;
mod newest;
mod scan;
mod span;
mod token;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, NewestRecords, Result, SearchPage, SearchRequest, StreamRef, TopicPosition};
use duramen_shards::catalog::PartitionInfo;
use duramen_types::{HybridTime, Offset};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use self::filter::Filter;
use self::scan::Scan;
use self::span::{Bounds, index_of, last_time, start_of};
use self::token::{PageToken, fingerprint};
use crate::access_control::Throttle;
use crate::decoding::Decoding;
use crate::read::{CatchUps, Reads};

/// How many pages a node works on at once, and how many scans it keeps for their next page.
const MAX_RUNNING: usize = 4;
const MAX_PAUSED: usize = 4;
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// A page takes no further record once it has this size.
const PAGE_BYTES: usize = 3 << 20;

/// Returns the partitions that the topic has now, or had at a time.
pub(crate) type Describe<'a> =
    dyn Fn(Option<HybridTime>) -> BoxFuture<'a, Result<Vec<PartitionInfo>>> + Send + Sync + 'a;

#[derive(Debug)]
pub struct Searches {
    reads: Arc<Reads>,
    catch_ups: Arc<CatchUps>,
    decoding: Arc<Decoding>,
    running: Semaphore,
    /// The oldest one is first. They only save work, because a token is enough to continue.
    paused: Mutex<VecDeque<Paused>>,
}

#[derive(Debug)]
struct Paused {
    topic: StreamRef,
    /// The encoded token, which also identifies the conditions.
    token: String,
    scan: Scan,
    since: Instant,
}

impl Searches {
    pub fn new(reads: Arc<Reads>, catch_ups: Arc<CatchUps>, decoding: Arc<Decoding>) -> Self {
        Self { reads, catch_ups, decoding, running: Semaphore::new(MAX_RUNNING), paused: Mutex::default() }
    }

    /// Returns the first page of a search, or the page that the request's token names. `throttle` is charged for everything that is
    /// searched.
    pub async fn page(
        &self,
        request: &SearchRequest,
        describe: &Describe<'_>,
        mut throttle: Throttle,
    ) -> Result<SearchPage> {
        let mut page = SearchPage::default();
        let (token, scan) =
            match request.page.as_deref().map(|text| PageToken::parse(text, request)).transpose()? {
                None => {
                    self.begin(request, describe, &mut page).await.map(|(token, scan)| (token, Some(scan)))?
                }
                Some(token) if self.is_paused(request) => (token, None),
                Some(token) => {
                    self.reopen(request, describe, &token).await.map(|scan| (token, Some(scan)))?
                }
            };
        wait_for_quota(&mut throttle).await;
        // A waiting request holds no records, so a paused scan is taken only now.
        let _permit = self.running.acquire().await;
        let mut scan = match scan.or_else(|| self.take_paused(request)) {
            Some(scan) => scan,
            None => self.reopen(request, describe, &token).await?,
        };
        let result = scan.fill(&mut page.records, request.limit, &mut throttle).await;
        page.total_records = token.total_records;
        page.searched_records = token.total_records.saturating_sub(scan.remaining_records());
        // An unchanged token still finds this scan after a load balancer has tried the other nodes.
        let has_moved = scan.is_under_way() || !page.records.is_empty();
        let next = scan
            .merge
            .frontier()
            .map(|position| if has_moved { PageToken { position, ..token } } else { token });
        page.incomplete = scan.incompleteness();
        page.held_records = scan.held_records();
        page.next_page = next.as_ref().map(|next| next.encode(request));
        match (result, next) {
            (Err(error), _) if page.records.is_empty() => return Err(error),
            (Ok(()), Some(next)) if request.limit > 0 => self.pause(request, &next, scan),
            // After an error, the next page reports it.
            _ => {}
        }
        Ok(page)
    }

    pub async fn newest(
        &self,
        partitions: Vec<PartitionInfo>,
        before: Option<TopicPosition>,
        limit: usize,
        mut throttle: Throttle,
    ) -> Result<NewestRecords> {
        let spans = Bounds { end: before, ..Bounds::default() }.select(&self.reads, partitions).await?;
        wait_for_quota(&mut throttle).await;
        newest::read(&self.reads, spans, limit, &mut throttle).await
    }

    async fn begin(
        &self,
        request: &SearchRequest,
        describe: &Describe<'_>,
        page: &mut SearchPage,
    ) -> Result<(PageToken, Scan)> {
        let filter = self.filter(request)?;
        let bounds = Bounds::of(&request.query)?;
        let partitions = describe(request.query.as_of).await?;
        let local = &self.reads.local;
        let last_times = partitions.iter().map(|partition| last_time(&partition.stream, &partition.layout));
        let now = last_times.fold(local.clock.cluster_time(), HybridTime::max);
        let as_of = request.query.as_of.unwrap_or(now);
        let before = request.query.before.unwrap_or(HybridTime::MAX).min(as_of.next());
        let fingerprint = fingerprint(&partitions, request.query.compacted);
        let held = partitions.iter().filter(|found| found.stable < found.stream.next);
        let held = held.map(|found| (index_of(&found.stream), found.stable)).collect();
        page.topic_version = token::topic_version(&self.reads, &partitions[0].stream).await?;
        let spans = bounds.select(&self.reads, partitions).await?;
        for span in &spans {
            request.query.before.iter().try_for_each(|before| span.check_has_times(*before))?;
            page.is_trimmed |= span.stream.first > Offset::ZERO;
            // A partition that is still being created is empty.
            page.offsets.resize(span.partition as usize, Default::default());
            page.offsets.push(span.offsets.clone());
        }
        page.held_since = spans.iter().filter(|span| span.held_records > 0).map(|span| span.held_since).min();
        let images = token::images(&spans);
        let scan = Scan::new(self, &request.topic, spans, bounds.start, filter);
        let total_records = scan.remaining_records();
        Ok((
            PageToken {
                position: bounds.start,
                before,
                as_of,
                history: local.history.id().start,
                fingerprint,
                images,
                total_records,
                held,
            },
            scan,
        ))
    }

    /// Opens the topic as the first page saw it. A search of the present needs a replay only if the topic was trimmed, replaced or deleted since.
    async fn reopen(
        &self,
        request: &SearchRequest,
        describe: &Describe<'_>,
        token: &PageToken,
    ) -> Result<Scan> {
        if token.history != self.reads.local.history.id().start {
            let message = "the cluster was restored since this search began; start it again";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let query = &request.query;
        // The present may have committed a transaction that was open at the requested time.
        let mut partitions = match describe(query.as_of).await {
            Ok(partitions) if fingerprint(&partitions, request.query.compacted) == token.fingerprint => {
                partitions
            }
            _ => describe(Some(token.as_of)).await?,
        };
        for found in &mut partitions {
            found.stable =
                token.held.get(&index_of(&found.stream)).map_or(found.stable, |held| found.stable.min(*held));
        }
        let bounds = Bounds {
            start: token.position,
            end: Some(start_of(token.before)),
            from_offsets: &query.from_offsets,
            partition: query.partition,
            is_compacted: query.compacted,
        };
        let spans = bounds.select(&self.reads, partitions).await?;
        if token::images(&spans) != token.images {
            let message =
                "compaction has changed the searched records since this search began; start it again";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        Ok(Scan::new(self, &request.topic, spans, bounds.start, self.filter(request)?))
    }

    fn filter(&self, request: &SearchRequest) -> Result<Filter> {
        Filter::new(&request.query, self.decoding.registry_of(&request.topic.tenant))
    }

    fn pause(&self, request: &SearchRequest, token: &PageToken, scan: Scan) {
        let mut paused = self.paused.lock();
        if paused.len() == MAX_PAUSED {
            paused.pop_front();
        }
        paused.push_back(Paused {
            topic: request.topic.clone(),
            token: token.encode(request),
            scan,
            since: Instant::now(),
        });
    }

    fn is_paused(&self, request: &SearchRequest) -> bool {
        self.paused.lock().iter().any(|paused| paused.is_for(request))
    }

    fn take_paused(&self, request: &SearchRequest) -> Option<Scan> {
        let mut paused = self.paused.lock();
        let position = paused.iter().position(|paused| paused.is_for(request))?;
        paused.remove(position).map(|paused| paused.scan)
    }

    /// Frees the scans whose clients have stopped asking. It never returns.
    pub async fn sweep(self: Arc<Self>) {
        loop {
            sleep(MAX_PAUSE).await;
            self.paused.lock().retain(|paused| paused.since.elapsed() < MAX_PAUSE);
        }
    }
}

impl Paused {
    fn is_for(&self, request: &SearchRequest) -> bool {
        self.topic == request.topic && Some(&self.token) == request.page.as_ref()
    }
}

/// Waits until the tenant's earlier reads are paid for.
async fn wait_for_quota(throttle: &mut Throttle) {
    throttle.charge(1);
    throttle.wait().await;
}
