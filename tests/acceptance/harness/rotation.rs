//! Takes the steps of a CA rotation as its warning says.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

use super::terraform::Terraform;

static REQUESTS: AtomicU32 = AtomicU32::new(0);

impl Terraform<'_> {
    /// Gives each `ca_rotation` in the configuration a new value, if a rotation waits for one. Returns whether it does.
    pub(crate) fn request_next_rotation_step(&self) -> Result<bool> {
        if !self.run_with_codes("plan", &[])?.warning_codes.contains("ca-rotation-waits") {
            return Ok(false);
        }
        let value = format!("ca_rotation = \"step {}\"", REQUESTS.fetch_add(1, Ordering::Relaxed));
        for entry in fs::read_dir(self.work_dir())? {
            let path = entry?.path();
            let text = if path.extension().is_some_and(|ending| ending == "tf") {
                fs::read_to_string(&path)?
            } else {
                continue;
            };
            if let Some((before, rest)) = text.split_once("ca_rotation = \"") {
                let (_, after) = rest.split_once('"').context("the string has no end")?;
                fs::write(&path, format!("{before}{value}{after}"))?;
            }
        }
        Ok(true)
    }

    /// An apply that finishes the current step of a rotation, or takes the next one.
    pub(crate) fn apply_rotation_step(&self) -> Result<String> {
        self.request_next_rotation_step()?;
        self.apply()
    }
}
