//! Rejects the restore requests that are invalid whatever the cluster's state is.

use duramen_api::{Code, Error, RestoreRequest, Result, StreamRef};
use duramen_shards::errors::reject_system_stream;
use duramen_types::access::RESERVED_TENANT;
use duramen_types::{RestoreMode, TenantName};

use super::revert;

pub(super) fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::new(Code::InvalidArgument, message))
}

pub(super) fn name_taken(stream: &StreamRef) -> Error {
    Error::new(
        Code::StreamExists,
        format!(
            "stream {stream} exists, so a restore must revert it, replace it, keep its new records (`keep_new`), or use another name"
        ),
    )
}

pub(super) fn check_tenant(tenant: &TenantName) -> Result<()> {
    if tenant.as_str() != RESERVED_TENANT {
        return Ok(());
    }
    let message = format!(
        "the streams of tenant {tenant} can't be restored, because that could make revoked tokens valid again"
    );
    Err(Error::new(Code::PermissionDenied, message))
}

pub(super) fn check_request(request: &RestoreRequest) -> Result<()> {
    check_tenant(&request.stream.tenant)?;
    if request.new_name.is_none()
        && let Some((topic, _)) = request.stream.name.as_partition()
    {
        return invalid(format!(
            "stream {} is a partition; restore the whole topic {topic}, or copy the partition to another name",
            request.stream
        ));
    }
    let mode = request.effective_mode();
    if request.keep_new && (mode != RestoreMode::Undelete || request.stream.name.is_system()) {
        return invalid("`keep_new` applies only to the undelete of an ordinary stream or a topic");
    }
    if request.partitioner.is_some() && !request.keep_new {
        return invalid("`partitioner` requires `keep_new`");
    }
    if request.restore_cursors && mode != RestoreMode::Replace {
        return invalid("`restore_cursors` requires the mode `replace`");
    }
    if (request.linked || request.split_transactions) && mode.released() != RestoreMode::Replace {
        return invalid("`linked` and `split_transactions` require the mode `replace` or `revert`");
    }
    if mode == RestoreMode::Revert {
        revert::check_request(request)?;
    }
    if request.linked && request.split_transactions {
        return invalid("`linked` can't be combined with `split_transactions`");
    }
    match (mode, &request.new_name) {
        (RestoreMode::Copy, Some(_)) => reject_system_stream(&request.target()),
        (RestoreMode::Copy, None) => invalid("the mode `copy` requires `new_name`"),
        (mode, Some(_)) => invalid(format!("`new_name` can't be combined with the mode `{mode}`")),
        (RestoreMode::Replace | RestoreMode::Revert, None) if request.as_of.is_none() => {
            invalid(format!("the mode `{mode}` requires `as_of`"))
        }
        (_, None) => Ok(()),
    }
}
