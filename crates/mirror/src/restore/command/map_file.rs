//! The CSV file of `--map`.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use duramen_types::StreamName;

use crate::restore::MappedRange;
use crate::{Error, Result};

const HEADER: &str = "partition,source_offset,target_offset,records";
const TOPIC_COLUMN: &str = "topic,";

pub(super) struct MapFile {
    out: RefCell<Box<dyn Write>>,
    has_topics: bool,
}

impl MapFile {
    /// A repeated command replaces its earlier map, but no other file.
    pub(super) fn check(path: &Path) -> Result {
        let mut start = Vec::new();
        if path.is_file() {
            let length = (TOPIC_COLUMN.len() + HEADER.len()) as u64;
            File::open(path)
                .and_then(|file| file.take(length).read_to_end(&mut start))
                .map_err(unwritable)?;
        }
        let start = start.strip_prefix(TOPIC_COLUMN.as_bytes()).unwrap_or(&start);
        if !start.iter().zip(HEADER.as_bytes()).all(|(found, expected)| found == expected) {
            return Err(unwritable(io::Error::other("it exists, and is not a map")));
        }
        match path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
            Some(directory) => directory.metadata().map(drop).map_err(unwritable),
            None => Ok(()),
        }
    }

    pub(super) fn create(path: Option<&Path>, has_topics: bool) -> Result<Self> {
        let mut out: Box<dyn Write> = match path {
            Some(path) => Box::new(BufWriter::new(File::create(path).map_err(unwritable)?)),
            None => Box::new(io::sink()),
        };
        let first_column = if has_topics { TOPIC_COLUMN } else { "" };
        writeln!(out, "{first_column}{HEADER}").and_then(|()| out.flush()).map_err(unwritable)?;
        Ok(Self { out: RefCell::new(out), has_topics })
    }

    pub(super) fn write(&self, topic: &StreamName, range: &MappedRange) -> Result {
        let MappedRange { partition, source, target } = range;
        let mut out = self.out.borrow_mut();
        if self.has_topics {
            write!(out, "{topic},").map_err(unwritable)?;
        }
        writeln!(out, "{partition},{},{target},{}", source.start, source.end.since(source.start))
            .map_err(unwritable)?;
        // The map can't be made again once the restore has finished, so a full disk must stop it before that.
        if source.is_empty() { out.flush().map_err(unwritable) } else { Ok(()) }
    }
}

fn unwritable(error: io::Error) -> Error {
    Error::rejected(format!("can't write the file of --map: {error}"), "repeat the command with another file")
}
