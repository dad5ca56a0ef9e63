//! The blocks of code in a page of the manual, for tests that follow the page.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

/// The blocks of code under one heading, in their order, with their languages.
pub(crate) struct PageSection {
    heading: &'static str,
    blocks: VecDeque<(String, String)>,
}

impl PageSection {
    pub(crate) fn of_page(page: &str, heading: &'static str) -> Result<Self> {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page))?;
        let start = format!("\n## {heading}\n");
        let (_, text) = text.split_once(&start).with_context(|| format!("no {heading:?}"))?;
        let text = text.split("\n## ").next().unwrap_or(text);
        let mut blocks = VecDeque::new();
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(language) = line.strip_prefix("```") {
                let block: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
                blocks.push_back((language.to_owned(), block.join("\n") + "\n"));
            }
        }
        Ok(Self { heading, blocks })
    }

    pub(crate) fn next_block(&mut self, language: &str) -> Result<String> {
        match self.blocks.pop_front() {
            Some((found, block)) if found == language => Ok(block),
            other => bail!("{}: {other:?}, and not a block of {language}", self.heading),
        }
    }

    /// Checks that the test has taken every code block of the section.
    pub(crate) fn assert_all_blocks_used(self) -> Result<()> {
        ensure!(self.blocks.is_empty(), "{}: {:?}", self.heading, self.blocks);
        Ok(())
    }
}
