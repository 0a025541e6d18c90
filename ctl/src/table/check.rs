//! `table check`, which compares two schemas and tries the new one on real records.

use duramen_table::{Error, Sample, SchemaChange, Source, Table};
use duramen_types::counted;
use serde_json::json;

use super::file::TableFile;
use super::progress::problems;
use super::read_schema;
use crate::cli::CheckArgs;
use crate::error::CommandError;
use crate::{connect, output};

pub async fn run(old: TableFile<'_>, args: &CheckArgs) -> Result<(), CommandError> {
    let (old_schema, stored) = match Table::open(old.path) {
        Err(Error::NotATable | Error::NotFound) => (read_schema(old.path)?, None),
        _ => old
            .open()
            .and_then(|table| Ok((old.explain(table.status())?.schema, Some(table.source().clone()))))?,
    };
    let new_schema = read_schema(&args.new)?;
    let mut sample = None;
    if let Some(count) = args.sample {
        if args.stream.is_none() && stored.is_none() {
            return Err(CommandError::usage(
                "--sample needs a stream",
                "add --stream NAME, or pass a table file as OLD",
            ));
        }
        let client = connect(old.to).await?;
        let named = args.stream.clone().map(|stream| Source::new(client.tenant().clone(), stream));
        let source = named.or(stored).expect("this was checked above");
        sample = Some(old.explain(duramen_table::sample(&client, &source, &new_schema, count).await)?);
    }
    let changes = old_schema.changes_to(&new_schema);
    let failure = if changes.iter().any(SchemaChange::is_breaking) {
        Some((
            "the new schema removes or retypes a column",
            "keep the old column, or update its queries before you rebuild",
        ))
    } else if !sample.iter().all(|sample| sample.counters.fit_schema()) {
        Some((
            "some sampled records don't fit the new schema",
            "correct the schema, or use the type json for a field whose type varies",
        ))
    } else {
        None
    };
    if old.to.as_json {
        let (counters, empty) = sample.map(|sample| (sample.counters, sample.empty_columns)).unzip();
        output::json(
            &json!({ "compatible": failure.is_none(), "changes": changes, "sample": counters, "empty_columns": empty }),
        )?;
    } else {
        print(&changes, sample.as_ref())?;
    }
    match failure {
        Some((what, advice)) => Err(CommandError::failed("incompatible_schema", what, advice)),
        None if old.to.as_json => Ok(()),
        None => output::line("the new schema is compatible"),
    }
}

fn print(changes: &[SchemaChange], sample: Option<&Sample>) -> Result<(), CommandError> {
    for change in changes {
        output::line(&format!("{change}{}", if change.is_breaking() { " (incompatible)" } else { "" }))?;
    }
    let Some(Sample { counters: sample, empty_columns, .. }) = sample else { return Ok(()) };
    output::line(&format!("sampled {}", counted(sample.records, "record")))?;
    for column in empty_columns {
        output::line(&format!("warning: column {column:?} is NULL in every sampled record; check its path"))?;
    }
    problems(sample).try_for_each(|(count, problem)| {
        output::line(&format!("{count} of {} records {problem}", sample.records))
    })
}
