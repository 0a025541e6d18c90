//! Reads lines from a file or from standard input, and converts them to records.
//!
//! This is the only module that handles compression, text encodings and line endings.

mod encoding;
mod line_format;

use std::fs::File;
use std::io::{self, BufRead as _, Read};
use std::path::Path;

use tokio::sync::mpsc;

pub use self::line_format::{LineContent, LineDestination, LineFormat};
use crate::error::CommandError;

/// The maximum line length. It fits the Base64 encoding of the largest record that a node can be configured to accept.
const MAX_LINE_BYTES: u64 = 128 << 20;
const CHUNK_LINES: usize = 1000;
const CHUNK_BYTES: usize = 256 << 10;

/// The lines that could be read without blocking, with their line endings removed.
pub type Chunk = io::Result<Vec<Vec<u8>>>;

/// An open input. A dedicated thread reads it, because reads from standard input block.
#[derive(Debug)]
pub struct Input {
    pub name: String,
    /// The size in bytes, if it is known.
    pub size: Option<u64>,
    pub chunks: mpsc::Receiver<Chunk>,
}

/// How the lines of an input are interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineMode {
    /// Each line is a JSON object.
    Json,
    /// Each line is a record value. If the first line ends with CR LF, a CR before the LF is removed from all lines.
    Plain,
    /// Each line is a record value, and a trailing carriage return is kept.
    Bytes,
}

impl Input {
    /// Opens a file, or standard input if `path` is `None` or `-`. The size is unknown if the input is compressed or has a byte order mark.
    pub fn open(path: Option<&Path>, lines: LineMode) -> Result<Self, CommandError> {
        let (name, mut size, source): (String, Option<u64>, Box<dyn Read + Send>) = match path {
            None => ("standard input".to_owned(), None, Box::new(io::stdin())),
            Some(path) if path == Path::new("-") => {
                ("standard input".to_owned(), None, Box::new(io::stdin()))
            }
            Some(path) => {
                let unreadable = |error: io::Error| {
                    let what = format!("can't read {}: {error}", path.display());
                    CommandError::failed("input", what, "give a readable file, or - for standard input")
                };
                let file = File::open(path).map_err(unreadable)?;
                let metadata = file.metadata().map_err(unreadable)?;
                if metadata.is_dir() {
                    return Err(unreadable(io::ErrorKind::IsADirectory.into()));
                }
                let size = metadata.is_file().then_some(metadata.len());
                (path.display().to_string(), size, Box::new(file))
            }
        };
        let (sender, chunks) = mpsc::channel(8);
        let mut source = encoding::buffered(source);
        // A regular file can be inspected immediately. For a pipe, the reader thread has to wait for the first bytes.
        if size.is_some() && encoding::has_signature(&mut source) {
            size = None;
        }
        std::thread::spawn(move || match encoding::text(source, lines == LineMode::Json) {
            Ok(text) => read_lines(text, lines, &sender),
            // A failed send means that the receiver is gone. Either way, nothing follows this error.
            Err(error) => drop(sender.blocking_send(Err(error))),
        });
        Ok(Self { name, size, chunks })
    }
}

fn read_lines(mut source: encoding::Source, kind: LineMode, chunks: &mpsc::Sender<Chunk>) {
    let mut lines = Vec::new();
    let mut bytes = 0;
    // Whether a trailing carriage return is part of the line ending. For plain lines, the first line decides.
    let mut ends_in_cr = if kind == LineMode::Plain { None } else { Some(kind == LineMode::Json) };
    loop {
        let mut line = Vec::new();
        let read = source.by_ref().take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut line);
        let is_end = matches!(read, Ok(0) | Err(_));
        if !is_end {
            let has_end = line.pop_if(|last| *last == b'\n').is_some();
            if has_end || kind == LineMode::Json {
                let has_cr = line.last() == Some(&b'\r');
                if *ends_in_cr.get_or_insert(has_cr) && has_cr {
                    line.pop();
                }
            }
            bytes += line.len();
            lines.push(line);
        }
        let too_long = lines.last().is_some_and(|line| line.len() as u64 > MAX_LINE_BYTES);
        if too_long {
            lines.pop();
        }
        let waits = !source.buffer().contains(&b'\n');
        if (is_end || too_long || waits || bytes >= CHUNK_BYTES || lines.len() >= CHUNK_LINES)
            && !lines.is_empty()
        {
            bytes = 0;
            if chunks.blocking_send(Ok(std::mem::take(&mut lines))).is_err() {
                return;
            }
        }
        let error = match read {
            Err(error) => error,
            Ok(_) if too_long => io::Error::other(format!("the line is longer than {MAX_LINE_BYTES} bytes")),
            Ok(0) => return,
            Ok(_) => continue,
        };
        // A failed send means that the receiver is gone. Either way, nothing follows this error.
        let _ = chunks.blocking_send(Err(error));
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines of a file with this content, and the input's size if it is known.
    fn lines(content: &[u8], kind: LineMode) -> (io::Result<Vec<String>>, Option<u64>) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lines");
        io::Write::write_all(&mut File::create(&path).unwrap(), content).unwrap();
        let mut input = Input::open(Some(&path), kind).unwrap();
        let mut lines = Vec::new();
        while let Some(chunk) = input.chunks.blocking_recv() {
            match chunk {
                Ok(chunk) => lines.extend(chunk.into_iter().map(|line| String::from_utf8(line).unwrap())),
                Err(error) => return (Err(error), input.size),
            }
        }
        (Ok(lines), input.size)
    }

    #[test]
    fn gzip_file_is_decompressed_regardless_of_its_name() {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        io::Write::write_all(&mut packed, b"a\nb\n").unwrap();
        // Concatenated gzip members, as `cat` produces them, form one valid file.
        let packed = packed.finish().unwrap().repeat(2);
        for kind in [LineMode::Json, LineMode::Plain, LineMode::Bytes] {
            let (unpacked, size) = lines(&packed, kind);
            assert_eq!((unpacked.unwrap(), size), (["a", "b", "a", "b"].map(str::to_owned).to_vec(), None));
        }
        let cut = &packed[..packed.len() - 5];
        assert!(lines(cut, LineMode::Plain).0.is_err(), "a truncated file must be an error");
    }

    #[test]
    fn line_endings_are_removed_according_to_the_mode() {
        use LineMode::{Bytes, Json, Plain};
        for (kind, text, expected) in [
            (Plain, "", vec![]),
            (Plain, "a\nb\n", vec!["a", "b"]),
            (Plain, "a\n\nb", vec!["a", "", "b"]),
            (Plain, "a\r\nb\r\n\r\nc", vec!["a", "b", "", "c"]),
            (Plain, "a\nb\r\n", vec!["a", "b\r"]),
            (Plain, "a\r\nb\r", vec!["a", "b\r"]),
            (Plain, "a\rb\r", vec!["a\rb\r"]),
            (Bytes, "a\r\nb\r\n", vec!["a\r", "b\r"]),
            (Json, "a\nb\r\nc\r", vec!["a", "b", "c"]),
        ] {
            let (found, size) = lines(text.as_bytes(), kind);
            assert_eq!(
                (found.unwrap(), size),
                (expected.iter().map(|line| (*line).to_owned()).collect(), Some(text.len() as u64)),
                "{text:?}"
            );
        }
        let dir = tempfile::tempdir().unwrap();
        assert!(Input::open(Some(&dir.path().join("absent")), Plain).is_err());
        assert!(Input::open(Some(dir.path()), Plain).is_err());
    }
}
