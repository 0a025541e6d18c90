//! `mirror restore`.

use std::rc::Rc;

use duramen_mirror::RestoreCommand;

use super::Result;
use crate::cli::MirrorRestoreArgs;
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{connect, output, read};

pub async fn run(args: &MirrorRestoreArgs, to: &Connection) -> Result {
    let as_of = args.as_of.as_deref().map(read::parse_as_of).transpose()?.zip(args.as_of.clone());
    let mut command = RestoreCommand::plan(&args.restore, Rc::new(connect(to).await?), as_of).await?;
    if !to.as_json {
        output::line(&command.plan_text())?;
    }
    if let Some(question) = command.question() {
        confirm("restore", &question)?;
    }
    if let Err(error) = command.run(to.as_json).await {
        let advice = command.advice_after(&error);
        return Err(CommandError::from(error).with_unknown_outcome().with_advice(advice));
    }
    if to.as_json {
        command.documents().iter().try_for_each(output::json)?;
    } else {
        output::line(&command.result_text())?;
    }
    Ok(command.check_result()?)
}
