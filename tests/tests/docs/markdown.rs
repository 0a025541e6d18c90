//! Finds the repository's Markdown files, and splits them into prose and fenced code blocks.

use std::path::{Path, PathBuf};

use anyhow::Result;

/// Returns the Markdown files below `directory`, sorted. Hidden directories and build output are skipped.
pub fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            if !name.starts_with('.') && !matches!(name.as_str(), "target" | "node_modules") {
                files.extend(files_below(&path)?);
            }
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// A fenced code block.
pub struct CodeBlock<'a> {
    pub language: &'a str,
    pub lines: Vec<&'a str>,
}

/// A parsed Markdown document.
pub struct Document<'a> {
    /// The text outside the code blocks.
    pub prose: String,
    pub blocks: Vec<CodeBlock<'a>>,
}

impl<'a> Document<'a> {
    pub fn parse(text: &'a str) -> Self {
        let mut document = Self { prose: String::new(), blocks: Vec::new() };
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            let trimmed = line.trim();
            if trimmed.starts_with("```") {
                let language = trimmed.trim_start_matches('`');
                let fence = &trimmed[..trimmed.len() - language.len()];
                let lines = lines.by_ref().take_while(|line| line.trim() != fence).collect();
                document.blocks.push(CodeBlock { language, lines });
            } else {
                document.prose.push_str(line);
            }
            document.prose.push('\n');
        }
        document
    }

    /// Returns the contents of the inline code spans.
    pub fn code_spans(&self) -> impl Iterator<Item = &str> {
        self.prose.split("\n\n").flat_map(|paragraph| paragraph.split('`').skip(1).step_by(2))
    }

    /// Returns the prose without its inline code spans.
    pub fn plain_text(&self) -> String {
        self.prose.split("\n\n").flat_map(|paragraph| paragraph.split('`').step_by(2)).collect()
    }
}
