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

    /// Takes the next block. Blocks of output (`text`) and the other blocks each have their own order.
    pub(crate) fn next_block(&mut self, language: &str) -> Result<String> {
        let next = self.blocks.iter().position(|(found, _)| (found == "text") == (language == "text"));
        match next.and_then(|index| self.blocks.remove(index)) {
            Some((found, block)) if found == language => Ok(block),
            other => bail!("{}: {other:?}, and not a block of {language}", self.heading),
        }
    }

    pub(crate) fn last_block(mut self, language: &str) -> Result<String> {
        self.blocks.retain(|(found, _)| found == language);
        self.blocks
            .pop_back()
            .map(|(_, block)| block)
            .with_context(|| format!("{}: no block of {language}", self.heading))
    }

    /// Checks that `output` has each line of the next `text` block, apart from numbers, line breaks and what `…` omits.
    pub(crate) fn assert_next_text_in(&mut self, output: &str) -> Result<()> {
        let essence = |text: &str| text.replace(|one: char| one.is_whitespace() || one.is_ascii_digit(), "");
        let printed = essence(output);
        for part in self.next_block("text")?.split(['\n', '…']) {
            ensure!(printed.contains(&essence(part)), "{}: no {part:?} in {output}", self.heading);
        }
        Ok(())
    }

    /// Checks that the test has taken every code block of the section.
    pub(crate) fn assert_all_blocks_used(self) -> Result<()> {
        ensure!(self.blocks.is_empty(), "{}: {:?}", self.heading, self.blocks);
        Ok(())
    }
}
