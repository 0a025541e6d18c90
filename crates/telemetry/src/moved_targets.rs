//! Keeps the log directives of earlier releases working for modules that have moved since. A log line's target is its module path, except
//! that the node's internal crates appear as parts of `duramen_node`.

use std::borrow::Cow;

/// Each old module path with the path that has its code now. A submodule without a row follows its parent.
const MOVED: &[(&str, &str)] = &[
    ("duramen::admin", "duramen_server::admin"),
    ("duramen::edge", "duramen_server::edge"),
    ("duramen::grpc", "duramen_server::grpc"),
    ("duramen::http", "duramen_server::http"),
    ("duramen::server", "duramen_server::listener"),
    ("duramen_archive::floor", "duramen_archive::retention_horizon"),
    ("duramen_archive::verdict", "duramen_archive::verification_report"),
    ("duramen_archiver", "duramen_tiering"),
    ("duramen_node::access", "duramen_node::access_control"),
    ("duramen_node::access", "duramen_node::guard"),
    ("duramen_node::archive", "duramen_node::archiving"),
    ("duramen_node::archive::cuts", "duramen_node::archiving::uploads"),
    ("duramen_node::archive::floor", "duramen_node::archiving::retention_horizon"),
    ("duramen_node::archive::remembered", "duramen_node::archiving::watermarks"),
    ("duramen_node::archive::trouble", "duramen_node::archiving::errors"),
    ("duramen_node::archiving::schedule", "duramen_node::archiving::reports"),
    ("duramen_node::index", "duramen_replication::index"),
    ("duramen_node::kafka::maintenance", "duramen_node::topics::maintenance"),
    ("duramen_node::kafka::reconciler", "duramen_node::topics::reconciler"),
    ("duramen_node::kafka::topics", "duramen_node::topics::admin"),
    ("duramen_node::node::binding", "duramen_node::startup::binding"),
    ("duramen_node::node::damage", "duramen_node::corruption"),
    ("duramen_node::node::joining", "duramen_node::startup::joining"),
    ("duramen_node::node::members", "duramen_node::cluster"),
    ("duramen_node::node::read", "duramen_node::read"),
    ("duramen_node::node::read::places", "duramen_node::read::permits"),
    ("duramen_node::node::retention", "duramen_node::retention"),
    ("duramen_node::node::start", "duramen_node::shutdown"),
    ("duramen_node::node::start", "duramen_node::startup"),
    ("duramen_node::peers", "duramen_replication::peers"),
    ("duramen_node::shard", "duramen_replication::shard"),
    ("duramen_node::shard::following", "duramen_replication::shard::follower"),
    ("duramen_node::telemetry", "duramen_telemetry"),
    ("duramen_node::time", "duramen_replication::time"),
    ("duramen_node::tls", "duramen_config::tls"),
    ("duramen_node::tls", "duramen_node::certificates"),
    ("duramen_restore::", "duramen_restore_core::"),
];

/// Each path that users see with the path in one of the node's internal crates. The first row that matches a module names it.
const INTERNAL: &[(&str, &str)] = &[
    ("duramen_node::stream_history", "duramen_stream_restore::stream_history"),
    ("duramen_node::stream_restore", "duramen_stream_restore"),
    ("duramen_node::kafka", "duramen_kafka"),
    ("duramen_node", "duramen_streams"),
    ("duramen_node", "duramen_shards"),
];

/// The target under which a module's log lines appear.
pub(crate) fn public_target(module: &str) -> Cow<'_, str> {
    let renamed =
        |(public, internal): &(&str, &str)| Some(format!("{public}{}", module.strip_prefix(internal)?));
    INTERNAL.iter().find_map(renamed).map_or(Cow::Borrowed(module), Cow::Owned)
}

/// `directives`, preceded by their equivalents for the moved modules. A directive that names a new path therefore wins.
pub(crate) fn with_moved_targets(directives: &str) -> String {
    with_equivalents(&with_equivalents(directives, MOVED), INTERNAL)
}

fn with_equivalents(directives: &str, moves: &[(&str, &str)]) -> String {
    let mut targets =
        Vec::from_iter(directives.split(',').filter_map(|directive| directive.trim().split_once('=')));
    // Two targets can have the same equivalent. The last directive wins, which must be the more specific one.
    targets.sort_by_key(|(target, _)| target.len());
    let mut all: Vec<String> = Vec::new();
    for (target, level) in targets {
        for (old, new) in moves {
            // Targets match by prefix.
            match target.strip_prefix(old) {
                Some(submodule) => all.push(format!("{new}{submodule}={level}")),
                None if old.starts_with(target) && !new.starts_with(target) => {
                    all.push(format!("{new}={level}"))
                }
                None => {}
            }
        }
    }
    all.push(directives.to_owned());
    all.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn internal_crates_log_under_their_released_targets() {
        for (module, target) in [
            ("duramen_shards::cluster::member", "duramen_node::cluster::member"),
            ("duramen_streams::certificates", "duramen_node::certificates"),
            ("duramen_kafka", "duramen_node::kafka"),
            ("duramen_stream_restore::driver", "duramen_node::stream_restore::driver"),
            ("duramen_stream_restore::stream_history", "duramen_node::stream_history"),
            ("duramen_wal::writer", "duramen_wal::writer"),
        ] {
            assert_eq!(public_target(module), target);
        }
    }

    #[test]
    fn old_directives_select_the_moved_modules() {
        let cases = [
            ("info,duramen_node=debug", "duramen_replication::shard::sequencer", true),
            ("info,duramen_node=debug", "duramen_server::http", false),
            ("duramen_node::peers::tcp=debug", "duramen_replication::peers::tcp", true),
            ("duramen_node::peers::tcp=debug", "duramen_replication::peers::heartbeats", false),
            ("duramen_node::node::members=debug", "duramen_shards::cluster::exchange", true),
            ("duramen_node::archive::cuts=debug", "duramen_shards::archiving::uploads", true),
            ("duramen_node::archive::cuts=debug", "duramen_shards::archiving::lag", false),
            ("debug,duramen_node::node=off", "duramen_shards::archiving::errors", true),
            ("debug,duramen_node::node=off", "duramen_node::startup::wiring", false),
            ("debug,duramen_node::node=off", "duramen_shards::cluster", false),
            ("duramen_node::tls=debug", "duramen_streams::certificates", true),
            ("duramen_node::kafka=debug", "duramen_streams::topics::reconciler", true),
            ("duramen_node=debug", "duramen_shards::cluster", true),
            ("duramen_node::kafka::fetch=debug", "duramen_kafka::fetch::sessions", true),
            ("duramen_node::kafka=off,duramen_node=debug", "duramen_kafka::fetch", false),
            ("duramen_node::kafka=off,duramen_node=debug", "duramen_stream_restore::driver", true),
            ("duramen_restore::verify=debug", "duramen_restore_core::verify", true),
            ("duramen::grpc=debug", "duramen_server::grpc::session", true),
            ("duramen=debug,duramen_node::shard=warn", "duramen_replication::shard", false),
            ("duramen=debug,duramen_server=warn", "duramen_server::http", false),
        ];
        for (directives, target, is_enabled) in cases {
            let filter: Targets = with_moved_targets(directives).parse().unwrap();
            assert_eq!(filter.would_enable(target, &Level::DEBUG), is_enabled, "{directives}: {target}");
        }
    }
}
