//! The attribute `last_change`.

use crate::plugin::value::Value;

/// The value that follows `prior`. Its number makes each change differ from the one before, so that Terraform shows it.
pub fn numbered_change(prior: &Value, text: &str) -> Value {
    let number = prior.as_str().and_then(|text| text.strip_prefix('#')?.split(' ').next()?.parse::<u32>().ok());
    format!("#{} {text}", number.unwrap_or(0).saturating_add(1)).into()
}
