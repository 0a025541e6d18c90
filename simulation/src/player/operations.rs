//! Random operations other than appends.

use anyhow::{Result, bail, ensure};
use duramen_api::{Code, StreamConfigPatch};
use duramen_node::Node;
use duramen_types::{CursorName, FencingToken, Offset, Producer, ProducerId, StreamConfig};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::append::acknowledged;
use super::{CURSORS, Player, TOKENS, stream_ref};
use crate::Stream;
use crate::appends::{Attempt, Rejection};

impl Player {
    pub(super) async fn create(&mut self, node: &Node, name: &str) -> Result<bool> {
        let reference = stream_ref(name);
        let create = node.create_stream(&reference, StreamConfig::default());
        Ok(self.change(node, name, Some(Stream::default()), create).await?.is_some())
    }

    pub(super) async fn delete(&mut self, node: &Node, name: &str) -> Result<bool> {
        let reference = stream_ref(name);
        let delete = node.delete_stream(&reference);
        Ok(self.change(node, name, None, delete).await?.is_some())
    }

    /// Checks two requests that must be rejected: creating an existing stream, and appending with a producer id that was never allocated.
    pub(super) async fn conflict(&mut self, node: &Node, name: &str) -> Result<bool> {
        match node.create_stream(&stream_ref(name), StreamConfig::default()).await {
            Err(error) if error.code == Code::StreamExists => {}
            Err(error) if error.code.is_retryable() => return Ok(false),
            response => bail!("a second creation returned {response:?}"),
        }
        let producer = Producer { id: ProducerId::new(1 << 40), epoch: 0, sequence: 0 };
        let attempt = Attempt { records: 3, token: None, producer: Some(producer), match_offset: None };
        let (request, _) = self.request(name, &attempt);
        match acknowledged(node, request).await {
            Err(error) if error.code == Code::InvalidArgument => Ok(true),
            Err(error) if error.code.is_retryable() => Ok(false),
            response => bail!("an append with an unallocated producer returned {response:?}"),
        }
    }

    /// Sets, replaces or clears the fencing token, or tries to do so with the wrong current token.
    pub(super) async fn set_token(
        &mut self,
        node: &Node,
        name: &str,
        mut stream: Stream,
        random: &mut StdRng,
    ) -> Result<bool> {
        let parse = |token: &str| FencingToken::parse(token).expect("a valid token");
        let mut any = || random.random_bool(0.8).then(|| TOKENS.choose(random).copied()).flatten();
        let token = any();
        let guessed = any();
        let reference = stream_ref(name);
        let wanted = token.map(parse);
        if guessed != stream.token.as_deref() && random.random_bool(0.4) {
            return match node.set_fencing_token(&reference, guessed.map(parse), wanted).await {
                Err(error) if Rejection::from(&error) == Rejection::fenced(stream.token.as_ref()) => Ok(true),
                Err(error) if error.code.is_retryable() => Ok(false),
                response => bail!("for {guessed:?}, not {:?}, a token gave {response:?}", stream.token),
            };
        }
        let expected = stream.token.as_deref().map(parse);
        stream.token = token.map(str::to_owned);
        let set = node.set_fencing_token(&reference, expected, wanted);
        Ok(self.change(node, name, Some(stream), set).await?.is_some())
    }

    pub(super) async fn trim(
        &mut self,
        node: &Node,
        name: &str,
        mut stream: Stream,
        random: &mut StdRng,
    ) -> Result<bool> {
        let to = random.random_range(0..=stream.values.len() as u64);
        stream.first = stream.first.max(to);
        let expected = stream.first;
        let reference = stream_ref(name);
        let trim = node.trim_stream(&reference, Offset::new(to));
        let Some((first, _)) = self.change(node, name, Some(stream), trim).await? else { return Ok(false) };
        ensure!(first.get() == expected, "trimmed to {first}, not to {expected}");
        Ok(true)
    }

    pub(super) async fn commit_cursor(
        &mut self,
        node: &Node,
        name: &str,
        mut stream: Stream,
        random: &mut StdRng,
    ) -> Result<bool> {
        let cursor = CURSORS.choose(random).expect("there are cursors");
        let parsed = CursorName::parse(cursor)?;
        let reference = stream_ref(name);
        if stream.cursors.contains_key(*cursor) && random.random_bool(0.2) {
            stream.cursors.remove(*cursor);
            let delete = node.delete_cursor(&reference, &parsed);
            return Ok(self.change(node, name, Some(stream), delete).await?.is_some());
        }
        let offset = random.random_range(0..=stream.values.len() as u64);
        stream.cursors.insert((*cursor).to_owned(), offset);
        let commit = node.commit_cursor(&reference, &parsed, Offset::new(offset));
        Ok(self.change(node, name, Some(stream), commit).await?.is_some())
    }

    pub(super) async fn configure(
        &mut self,
        node: &Node,
        name: &str,
        mut stream: Stream,
        random: &mut StdRng,
    ) -> Result<bool> {
        let bytes = random.random_bool(0.7).then(|| random.random_range(1 << 30..1 << 40));
        stream.retention_bytes = bytes;
        let patch = StreamConfigPatch { retention_bytes: Some(bytes), ..StreamConfigPatch::default() };
        let reference = stream_ref(name);
        let configure = node.configure_stream(&reference, patch);
        Ok(self.change(node, name, Some(stream), configure).await?.is_some())
    }
}
