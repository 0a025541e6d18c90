//! Logs, metrics, traces, dashboards and alerts.

mod cloudwatch;
mod logs;
mod monitoring;
mod traces;
