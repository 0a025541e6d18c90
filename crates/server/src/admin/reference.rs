//! Generates `docs/reference/admin-api.md` from the route table, and checks that the committed page is up to date.

mod objects;

use axum::response::IntoResponse as _;
use duramen_api::{Code, Error};

use super::routes;
use crate::http::HttpError;

const INTRODUCTION: &str = "\
# Admin API

The admin port (`listen.admin`, 7702 by default) serves health checks, metrics and administrative operations over HTTP. `duramenctl` uses
this API. The API for streams and records is on the client port, and is described in [openapi.json](openapi.json).
For the [web console](../operations/console.md) at `/ui`, the admin port also serves that API's `GET` routes, stream restores, group changes
and aborts of transactions.

Send a token as `Authorization: Bearer TOKEN`. Permissions are enforced only if `access.tokens` is `require`; see
[Security](../operations/security.md). In the table below, `admin` means a token with the `admin` permission that is not restricted to a
tenant or to streams. Such a token also has the `observe` permission.

Request and response bodies are JSON unless a route says otherwise. No route on this page takes query parameters. Hybrid times are integers, in
microseconds since the Unix epoch. The arrays and maps in the example responses are shortened.

This page is generated from `crates/server/src/admin/routes.rs`. To update it, run `DURAMEN_REGENERATE_DOCS=1 cargo test -p duramen-server`.

## Overview

| Route | Permission | Purpose |
| --- | --- | --- |
";

const ERRORS: &str = r#"
## Errors

Errors have the same format and [codes](errors.md) as on the client port:

```json
{"error":{"code":"unknown_tenant","message":"tenant acme does not exist; create it first","retryable":false,"may_have_had_effect":false}}
```

Each route lists its own errors. The following errors can occur in addition:

| Status | Code | Meaning |
| --- | --- | --- |
| 400 | `invalid_argument` | The request is malformed. |
| 401 | `unauthenticated` | The token is missing, unknown, revoked or expired. |
| 403 | `permission_denied` | The token lacks the route's permission. |
| 403 | `invalid_argument` | A browser sent a cross-site `POST` request. |
| 404, 405 | `unimplemented` | The path doesn't exist, or doesn't support the method. |
| 503 | `unavailable` | The node is still waiting for its cluster, or a shard has no leader. Retry later. |
| 504 | `unknown_outcome` | A change timed out, and may or may not take effect. |

## Routes
"#;

/// Who may call a route if tokens are required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    Public,
    AnyToken,
    Observe,
    FullAdmin,
}

impl Permission {
    const fn label(self) -> &'static str {
        match self {
            Self::Public => "none",
            Self::AnyToken => "any token",
            Self::Observe => "`observe`",
            Self::FullAdmin => "`admin`",
        }
    }
}

/// A JSON field's name, type and description.
type Field = (&'static str, &'static str, &'static str);

/// The description of a route. Texts are Markdown, and empty parts are left off the page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) permission: Permission,
    pub(super) summary: &'static str,
    pub(super) details: &'static str,
    /// Each path parameter's name, description and example value.
    pub(super) parameters: &'static [(&'static str, &'static str, &'static str)],
    pub(super) request: &'static [Field],
    pub(super) response: &'static str,
    /// When a probe responds with 503 and its usual body.
    pub(super) unhealthy: &'static str,
    pub(super) errors: &'static [(Code, &'static str)],
    pub(super) example_request: &'static str,
    pub(super) example_response: &'static str,
}

impl Route {
    pub(super) const DEFAULT: Self = Self {
        method: "",
        path: "",
        permission: Permission::FullAdmin,
        summary: "",
        details: "",
        parameters: &[],
        request: &[],
        response: "",
        unhealthy: "",
        errors: &[],
        example_request: "",
        example_response: "",
    };

    fn title(&self) -> String {
        format!("{} {}", self.method.to_uppercase(), self.path)
    }

    fn overview_row(&self) -> String {
        let title = self.title();
        let anchor = title.to_lowercase().replace(' ', "-").replace(['/', '{', '}'], "");
        format!("| [`{title}`](#{anchor}) | {} | {} |\n", self.permission.label(), self.summary)
    }

    fn section(&self) -> String {
        let about = format!("{} {}", self.summary, self.details);
        let mut parts = vec![
            format!("### `{}`", self.title()),
            about.trim_end().to_owned(),
            format!("**Permission:** {}", self.permission.label()),
        ];
        if !self.parameters.is_empty() {
            let rows = self.parameters.iter().map(|(name, about, _)| format!("`{name}` | {about}"));
            parts.push(table(&["Path parameter", "Description"], rows));
        }
        if !self.request.is_empty() {
            parts.push(field_table("Request field", self.request));
        }
        parts.extend([format!("**Response:** {}", self.response), self.status_table(), self.example()]);
        format!("\n{}\n", parts.join("\n\n"))
    }

    fn status_table(&self) -> String {
        let mut rows = vec!["200 | | Success.".to_owned()];
        if !self.unhealthy.is_empty() {
            rows.push(format!("503 | | {}", self.unhealthy));
        }
        for (code, meaning) in self.errors {
            let status = HttpError::from(Error::new(*code, "")).into_response().status().as_u16();
            rows.push(format!("{status} | `{}` | {meaning}", code.as_str()));
        }
        table(&["Status", "Code", "Meaning"], rows.into_iter())
    }

    fn example_path(&self) -> String {
        let mut path = self.path.to_owned();
        for (name, _, value) in self.parameters {
            path = path.replace(&format!("{{{name}}}"), value);
        }
        path
    }

    fn example(&self) -> String {
        let method = if self.method == "get" { "" } else { "-X POST " };
        let mut lines = vec![format!(
            "$ curl {method}-H \"Authorization: Bearer $TOKEN\" http://127.0.0.1:7702{}",
            self.example_path()
        )];
        if !self.example_request.is_empty() {
            lines[0].push_str(" \\");
            lines.push(format!("    -d '{}'", self.example_request));
        }
        if !self.example_response.is_empty() {
            lines.push(self.example_response.to_owned());
        }
        format!("```console\n{}\n```", lines.join("\n"))
    }
}

fn table(headings: &[&str], rows: impl Iterator<Item = String>) -> String {
    let mut lines = vec![headings.join(" | "), vec!["---"; headings.len()].join(" | ")];
    lines.extend(rows);
    format!("| {} |", lines.join(" |\n| "))
}

fn field_table(heading: &str, fields: &[Field]) -> String {
    let rows = fields.iter().map(|(name, kind, about)| format!("`{name}` | {kind} | {about}"));
    table(&[heading, "Type", "Description"], rows)
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    page.extend(routes::ALL.iter().map(Route::overview_row));
    page.push_str(ERRORS);
    page.extend(routes::ALL.iter().map(Route::section));
    page.push_str("\n## Objects\n");
    for (name, about, fields) in objects::ALL {
        page.push_str(&format!("\n### {name}\n\n{about}\n\n{}\n", field_table("Field", fields)));
    }
    page
}

#[test]
fn committed_admin_api_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/admin-api.md");
    if std::env::var_os("DURAMEN_REGENERATE_DOCS").is_some_and(|value| value == "1") {
        #[expect(clippy::disallowed_methods, reason = "a page of the manual needs no durability")]
        std::fs::write(path, page()).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed == page(),
        "docs/reference/admin-api.md is out of date; run: DURAMEN_REGENERATE_DOCS=1 cargo test -p duramen-server"
    );
}

#[test]
fn every_route_is_described_with_its_parameters() {
    for route in routes::ALL {
        let title = route.title();
        assert!(!route.summary.is_empty() && !route.response.is_empty(), "{title}");
        assert_eq!(route.path.matches('{').count(), route.parameters.len(), "{title}");
        assert!(!route.example_path().contains('{'), "{title}");
        for example in [route.example_request, route.example_response] {
            let is_json = serde_json::from_str::<serde_json::Value>(example).is_ok();
            assert!(is_json || !example.starts_with(['{', '[']), "{title}: {example}");
        }
    }
}
