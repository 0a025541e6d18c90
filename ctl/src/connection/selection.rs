//! Decides which context applies to a command.

use duramen_types::access::redacted;

use super::Environment;
use crate::cli::Cli;
use crate::context::{self, Context, ContextFile, ContextName};
use crate::error::CommandError;

/// An address that overrides the context's.
#[derive(Debug)]
pub(super) struct Address {
    /// Comma-separated URLs, each with a scheme.
    pub(super) urls: String,
    /// The environment variable that gave the address, or `None` if a flag did.
    pub(super) variable: Option<&'static str>,
}

/// Returns the context that applies to a command. `needs_tenant` says that the command would take its tenant from the context.
///
/// The current context applies only to its own hosts, so that its token and CA are never used for another cluster. If the settings
/// leave the cluster or the tenant in doubt, this fails, because the command may be one that deletes a stream.
pub(super) fn select_context(
    cli: &Cli,
    address: Option<&Address>,
    needs_tenant: bool,
    environment: Environment<'_>,
    warnings: &mut Vec<String>,
) -> Result<Option<(ContextName, Context)>, CommandError> {
    let saved = ContextFile::locate(environment).load();
    let elsewhere = |context: &Context| address.filter(|address| !context.covers(&address.urls));
    if let Some(name) = context::named(cli.context.as_ref(), environment)? {
        let context = saved?.get(&name)?.clone();
        if let Some(variable) = elsewhere(&context).and_then(|address| address.variable) {
            return Err(CommandError::usage(
                format!(
                    "DURAMEN_CONTEXT selects context {name}, but {variable} names a host outside that context"
                ),
                "unset one of the two variables",
            ));
        }
        return Ok(Some((name, context)));
    }
    let mut saved = match saved {
        Ok(saved) => saved,
        Err(error) if address.is_some() => {
            warnings.push(format!("{}; continuing without a context", error.message()));
            return Ok(None);
        }
        // Falling back to the default address could send the command to the wrong cluster.
        Err(error) => return Err(error),
    };
    let Some((name, context)) = saved.current.and_then(|name| saved.contexts.remove_entry(&name)) else {
        return Ok(None);
    };
    let Some(address) = elsewhere(&context) else { return Ok(Some((name, context))) };
    let source = address.variable.map(|variable| format!(" (from {variable})")).unwrap_or_default();
    let what = format!("{}{source} is not a host of the current context, {name}", redacted(&address.urls));
    if let Some(tenant) = context.tenant
        && needs_tenant
    {
        return Err(CommandError::usage(
            format!("{what}, so it is unclear whether you mean that context's tenant, {tenant}"),
            format!("name the tenant with --tenant, or use the context with --context {name}"),
        ));
    }
    warnings.push(format!("{what}, so that context is ignored; to use it, add --context {name}"));
    Ok(None)
}
