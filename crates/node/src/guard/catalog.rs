//! Streams, cursors, tenants and restore points.

use duramen_api::{
    Code, CursorInfo, Error, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamPage, StreamRef,
    TenantInfo,
};
use duramen_types::access::{Streams, is_reserved};
use duramen_types::{
    CursorName, FencingToken, HybridTime, Offset, RestorePointName, StreamConfig, StreamId, StreamName,
    TenantName,
};

use super::Right::{Admin, Append, Read};
use super::{Entry, Guard, Right, named};
use crate::ReadOrigin;

impl Guard {
    async fn change<T>(
        &self,
        entry: Entry,
        rights: &[Right],
        stream: &StreamRef,
        run: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.act(entry, Some(&stream.tenant), self.check_stream(rights, stream), run).await
    }

    /// The `append` right allows what an append could do too: create a stream with the default configuration, and learn that it exists.
    pub async fn create_stream(&self, stream: &StreamRef, config: StreamConfig) -> Result<StreamInfo> {
        let node = self.node();
        let is_as_by_append =
            node.access().store.config.load().log.auto_create_streams && config == StreamConfig::default();
        let create = async {
            if !is_as_by_append && self.token().is_some_and(|token| !token.has_any(&[Admin])) {
                if node.access().log.tail(stream).await?.is_some() {
                    return Err(Error::new(Code::StreamExists, format!("stream {stream} already exists")));
                }
                self.check_stream(&[Admin], stream)?;
            }
            let _reservation = node.access().quotas.reserve_stream(stream).await?;
            node.create_stream(stream, config).await
        };
        self.change(Entry::on("create_stream", stream), &[Admin, Append], stream, create).await
    }

    /// Producers find a stream's leader this way.
    pub async fn describe_stream(&self, stream: &StreamRef, as_of: Option<HybridTime>) -> Result<StreamInfo> {
        self.check_read(&[Read, Append, Admin], stream, as_of)?;
        match as_of {
            None => self.node().describe_stream(stream).await,
            Some(time) => self.node().describe_stream_as_of(stream, time).await,
        }
    }

    /// The streams that match both `prefix` and the token. Even the name for the next page is one that the token may see.
    pub async fn list_streams(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
        as_of: Option<HybridTime>,
    ) -> Result<StreamPage> {
        self.check_tenant(&[Read, Admin], tenant)?;
        if as_of.is_some() {
            self.count_operation(Some(tenant))?
        } else {
            self.count_call(tenant)?
        }
        let scope = self.enforced().and_then(|token| token.streams.as_ref());
        // Two streams may be reserved, and one extra item shows whether there is a further page.
        let enough = limit.saturating_add(3);
        let ranges = match scope {
            None => vec![(String::new(), enough)],
            Some(Streams::Prefix(granted)) => vec![(granted.clone(), enough)],
            Some(Streams::One(name)) => vec![(name.clone(), 1), (format!("{name}~"), enough)],
        };
        let mut streams = Vec::new();
        for (granted, most) in ranges {
            let narrower = if granted.len() > prefix.len() { &granted } else { prefix };
            let page = match as_of {
                None => self.node().list_streams(tenant, narrower, after, most).await?,
                Some(time) => self.node().list_streams_as_of(tenant, narrower, after, most, time).await?,
            };
            streams.extend(page.streams);
        }
        streams.retain(|StreamInfo { stream: StreamRef { name, .. }, .. }| {
            name.as_str().starts_with(prefix)
                && scope.is_none_or(|scope| scope.contains(name))
                && !is_reserved(tenant, name)
        });
        streams.dedup_by(|one, other| one.stream == other.stream);
        Ok(duramen_shards::catalog::page(streams, limit))
    }

    pub async fn configure_stream(&self, stream: &StreamRef, patch: StreamConfigPatch) -> Result<StreamInfo> {
        let limits = [
            ("retention_age_seconds", patch.retention_age_seconds),
            ("retention_bytes", patch.retention_bytes),
        ];
        let limits: Vec<_> = limits
            .into_iter()
            .filter_map(|(name, to)| Some(format!("{name}={}", serde_json::json!(to?))))
            .collect();
        let entry = Entry {
            detail: (!limits.is_empty()).then(|| limits.join(" ")),
            ..Entry::on("configure_stream", stream)
        };
        self.change(entry, &[Admin], stream, self.node().configure_stream(stream, patch)).await
    }

    pub async fn trim_stream(&self, stream: &StreamRef, to: Offset) -> Result<(Offset, HybridTime)> {
        let entry = Entry { to: Some(to.get()), ..Entry::on("trim_stream", stream) };
        self.change(entry, &[Admin], stream, self.node().trim_stream(stream, to)).await
    }

    /// The cursors before the stream's first readable offset, for a caller who has just trimmed it.
    pub async fn passed_cursors(&self, stream: &StreamRef) -> Result<Vec<CursorName>> {
        match self.check_stream(&[Admin], stream) {
            Ok(()) => self.node().0.cursors.passed(stream).await,
            Err(_) => Ok(Vec::new()),
        }
    }

    pub async fn delete_stream(&self, stream: &StreamRef) -> Result<HybridTime> {
        self.change(Entry::on("delete_stream", stream), &[Admin], stream, self.node().delete_stream(stream))
            .await
    }

    /// The fencing tokens themselves are not audited.
    pub async fn set_fencing_token(
        &self,
        stream: &StreamRef,
        expected: Option<FencingToken>,
        token: Option<FencingToken>,
    ) -> Result<HybridTime> {
        let set = self.node().set_fencing_token(stream, expected, token);
        self.change(Entry::on("set_fencing_token", stream), &[Append], stream, set).await
    }

    pub async fn commit_cursor(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
    ) -> Result<CursorInfo> {
        self.commit_cursor_checked(stream, cursor, offset, None).await
    }

    /// Commits an offset that was read from the stream with the id `read_from`. Fails if a restore has made that offset invalid.
    pub async fn commit_cursor_checked(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
        read_from: Option<StreamId>,
    ) -> Result<CursorInfo> {
        self.commit_cursor_from(stream, cursor, offset, read_from.map(|id| ReadOrigin::new(id, None))).await
    }

    /// Like [`Self::commit_cursor_checked`], and also detects a restore of the whole cluster.
    pub async fn commit_cursor_from(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
        origin: Option<ReadOrigin>,
    ) -> Result<CursorInfo> {
        self.check_stream(&[Read], stream)?;
        self.count_operation(Some(&stream.tenant))?;
        self.node().commit_cursor_from(stream, cursor, offset, origin).await
    }

    pub async fn cursor(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        as_of: Option<HybridTime>,
    ) -> Result<CursorInfo> {
        self.check_read(&[Read, Admin], stream, as_of)?;
        match as_of {
            None => self.node().cursor(stream, cursor).await,
            Some(time) => self.node().cursor_as_of(stream, cursor, time).await,
        }
    }

    pub async fn cursors(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
        as_of: Option<HybridTime>,
    ) -> Result<Vec<CursorInfo>> {
        self.check_read(&[Read, Admin], stream, as_of)?;
        match as_of {
            None => self.node().cursors_after(stream, after, limit).await,
            Some(time) => self.node().cursors_as_of(stream, after, limit, time).await,
        }
    }

    pub async fn delete_cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<HybridTime> {
        let entry = Entry { cursor: Some(cursor.to_string()), ..Entry::on("delete_cursor", stream) };
        self.change(entry, &[Admin], stream, self.node().delete_cursor(stream, cursor)).await
    }

    /// A token that may append in the tenant learns that the tenant exists, because an import tries to create it.
    pub async fn create_tenant(&self, tenant: TenantName) -> Result<TenantInfo> {
        let imports = self.token().is_some_and(|token| {
            !token.is_full_admin() && token.has_any(&[Append]) && token.has_tenant(&tenant)
        });
        if imports && self.node().catalog().has_tenant(&tenant) {
            return Err(Error::new(Code::TenantExists, format!("tenant {tenant} already exists")));
        }
        let entry = Entry { tenant: Some(tenant.to_string()), ..Entry::of("create_tenant") };
        self.administer(entry, self.node().create_tenant(tenant)).await
    }

    pub async fn tenants(&self) -> Result<Vec<TenantInfo>> {
        self.check(None, |token| token.has_any(&[Read, Admin]), || named(&[Read, Admin]))?;
        let mut tenants = self.node().tenants().await?;
        tenants.retain(|info| self.is(|token| token.has_tenant(&info.tenant)));
        Ok(tenants)
    }

    pub async fn create_restore_point(&self, name: RestorePointName) -> Result<RestorePointInfo> {
        let entry = Entry { restore_point: Some(name.to_string()), ..Entry::of("create_restore_point") };
        self.administer(entry, self.node().create_restore_point(name)).await
    }

    pub async fn delete_restore_point(&self, name: &RestorePointName) -> Result<HybridTime> {
        let entry = Entry { restore_point: Some(name.to_string()), ..Entry::of("delete_restore_point") };
        self.administer(entry, self.node().delete_restore_point(name)).await
    }

    pub async fn restore_points(&self) -> Result<Vec<RestorePointInfo>> {
        self.check_full_admin()?;
        self.node().restore_points().await
    }
}
