//! The receiving side of calls. Each component registers the calls that it executes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, Result};
use duramen_replication::shard::Shard;
use duramen_types::ShardId;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::watch;

use super::ShardCall;
use super::wire::{Executor, Method, WireRequest, WireResult, malformed};

/// The size limit of a response. A larger one would end the connection, and all other calls on it.
const MAX_RESPONSE_BYTES: usize = duramen_wal::MAX_PAYLOAD_BYTES;

/// A function that decodes and executes one kind of call. It returns `None` if its component was dropped.
type Handler = Box<dyn Fn(Arc<Shard>, Bytes) -> Option<BoxFuture<'static, WireResult>> + Send + Sync>;

#[derive(Default)]
pub struct Handlers {
    by_method: RwLock<BTreeMap<u32, (Method, Handler)>>,
    /// Whether the node is stopping. Each running write has a receiver.
    rejects_writes: watch::Sender<bool>,
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_method.read().keys()).finish()
    }
}

impl Handlers {
    /// Makes `execute` the handler of the calls of type `C`. The handler holds `component` only weakly, because the components hold the
    /// router.
    pub fn register<T, C, F>(&self, component: &Arc<T>, execute: fn(Arc<T>, Arc<Shard>, C) -> F)
    where
        T: Send + Sync + 'static,
        C: ShardCall,
        F: Future<Output = Result<C::Response>> + Send + 'static,
    {
        let component = Arc::downgrade(component);
        let handler: Handler = Box::new(move |shard, body| {
            let component = component.upgrade()?;
            Some(Box::pin(async move {
                WireResult::new(match C::decode(body) {
                    Ok(call) => execute(component, shard, call).await,
                    Err(error) => Err(malformed(error)),
                })
            }))
        });
        let previous = self.by_method.write().insert(C::METHOD as u32, (C::METHOD, handler));
        assert!(previous.is_none(), "two calls share the method {:?}", C::METHOD);
    }

    /// Rejects the calls that can't be repeated from now on, and waits for the running ones.
    pub(crate) async fn finish_writes(&self) {
        self.rejects_writes.send_replace(true);
        self.rejects_writes.closed().await;
    }

    /// Executes an encoded call on the replica that `find` returns. `None` means that nothing was done, so another node may try.
    pub(crate) async fn execute(
        &self,
        request: Bytes,
        find: impl FnOnce(ShardId, Executor) -> Option<Arc<Shard>>,
    ) -> Option<Bytes> {
        let WireRequest { method, shard, body } = WireRequest::decode(request).ok()?;
        let (execution, _running) = {
            let handlers = self.by_method.read();
            let (method, handler) = handlers.get(&method)?;
            let running = (!method.is_repeatable()).then(|| self.rejects_writes.subscribe());
            if running.as_ref().is_some_and(|is_rejected| *is_rejected.borrow()) {
                return None;
            }
            (handler(find(ShardId::new(shard.try_into().ok()?), method.executor())?, body)?, running)
        };
        let mut result = execution.await;
        if result.encoded_len() > MAX_RESPONSE_BYTES {
            let message = format!(
                "the response of shard {shard} exceeds {MAX_RESPONSE_BYTES} bytes; ask for fewer streams"
            );
            result = WireResult::new(Err::<(), _>(Error::new(Code::LimitReached, message)));
        }
        Some(result.encode_to_vec().into())
    }
}
