//! The handlers of the admin routes that change the placement of shards.

use std::time::Duration;

use axum::{Extension, Json};
use duramen_api::placement::{ClusterRecovery, PlacementStatus};
use duramen_node::PlacementChange;
use duramen_node::access::Guard;
use serde::Deserialize;

use crate::http::{Example, HttpError, JsonBody, Path};

type Placement = Result<Json<PlacementStatus>, HttpError>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SetReplicas {
    replicas: u8,
    #[serde(default)]
    dry_run: bool,
}

impl Example for SetReplicas {
    const EXAMPLE: &'static str = r#"{"replicas":3}"#;
}

pub(super) async fn set_replicas(
    Extension(guard): Extension<Guard>,
    JsonBody(request): JsonBody<SetReplicas>,
) -> Placement {
    Ok(Json(guard.change_placement(PlacementChange::SetReplicas(request.replicas), request.dry_run).await?))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Drain {
    cancel: bool,
    whole_zone: bool,
    dry_run: bool,
}

impl Example for Drain {
    const EXAMPLE: &'static str = r#"{"dry_run":true}"#;
}

pub(super) async fn drain(
    Extension(guard): Extension<Guard>,
    Path(node): Path<u64>,
    JsonBody(request): JsonBody<Drain>,
) -> Placement {
    let change = match (request.cancel, request.whole_zone) {
        (false, false) => PlacementChange::Drain(node),
        (false, true) => PlacementChange::DrainZone(node),
        (true, false) => PlacementChange::CancelDrain(node),
        (true, true) => {
            let message = "`cancel` and `whole_zone` exclude each other; cancel the drain of each node";
            return Err(duramen_api::Error::new(duramen_api::Code::InvalidArgument, message).into());
        }
    };
    Ok(Json(guard.change_placement(change, request.dry_run).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pause {
    seconds: u64,
}

impl Example for Pause {
    const EXAMPLE: &'static str = r#"{"seconds":3600}"#;
}

pub(super) async fn pause(
    Extension(guard): Extension<Guard>,
    JsonBody(request): JsonBody<Pause>,
) -> Placement {
    Ok(Json(
        guard
            .change_placement(PlacementChange::PauseMoves(Duration::from_secs(request.seconds)), false)
            .await?,
    ))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Rebalance {
    dry_run: bool,
}

impl Example for Rebalance {
    const EXAMPLE: &'static str = r#"{"dry_run":true}"#;
}

pub(super) async fn rebalance(
    Extension(guard): Extension<Guard>,
    JsonBody(request): JsonBody<Rebalance>,
) -> Placement {
    Ok(Json(guard.change_placement(PlacementChange::RebalanceByLoad, request.dry_run).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Recover {
    lost: Vec<u64>,
    #[serde(default)]
    dry_run: bool,
}

impl Example for Recover {
    const EXAMPLE: &'static str = r#"{"lost":[7,12],"dry_run":true}"#;
}

pub(super) async fn recover(
    Extension(guard): Extension<Guard>,
    JsonBody(request): JsonBody<Recover>,
) -> Result<Json<ClusterRecovery>, HttpError> {
    Ok(Json(guard.recover_shards(&request.lost, request.dry_run).await?))
}
