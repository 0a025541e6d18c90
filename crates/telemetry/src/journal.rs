//! Adds priority prefixes such as `<3>` to lines on standard error (sd-daemon(3)), so that `journalctl --priority err` shows the errors.
//! The prefixes are written only if standard error is systemd's journal.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The prefix for the error priority.
const ERROR: &str = "<3>";

/// Whether standard error is the journal, in which case it has the device and inode that `JOURNAL_STREAM` names.
static STDERR_IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else { return false };
    let stat = rustix::fs::fstat(io::stderr());
    stat.is_ok_and(|stat| named == format!("{}:{}", stat.st_dev, stat.st_ino))
});

const fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => ERROR,
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}

/// Prints the reason why the process exits to standard error, with the error priority.
pub fn print_error(message: &str) {
    let prefix = if *STDERR_IS_JOURNAL { ERROR } else { "" };
    let redacted = duramen_types::access::redacted(message) + "\n";
    // If standard error is closed, there is nowhere to report that.
    let _ = io::stderr().write_all(&prefix_lines(prefix, redacted.as_bytes()));
}

/// Prepends `prefix` to each line of `text`.
fn prefix_lines(prefix: &str, text: &[u8]) -> Vec<u8> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|line| [prefix.as_bytes(), line].concat()).collect()
}

/// Creates the writers that send log lines to standard error.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StderrWriters;

/// Writes one log event immediately, with its priority prefix.
#[derive(Debug)]
pub(super) struct EventWriter(&'static str);

impl MakeWriter<'_> for StderrWriters {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter("")
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> EventWriter {
        EventWriter(if *STDERR_IS_JOURNAL { priority(*metadata.level()) } else { "" })
    }
}

impl Write for EventWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        // Redact secrets: a client may send its token in place of a name, and a library may quote a URL.
        let redacted = duramen_types::access::redacted(&String::from_utf8_lossy(text));
        io::stderr().write_all(&prefix_lines(self.0, redacted.as_bytes())).map(|()| text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_gets_the_priority_prefix() {
        assert_eq!(prefix_lines("<3>", b"one\ntwo\n"), b"<3>one\n<3>two\n");
        assert_eq!(prefix_lines(priority(Level::INFO), b"one"), b"<6>one");
        assert_eq!(prefix_lines("", b"one\n"), b"one\n");
    }
}
