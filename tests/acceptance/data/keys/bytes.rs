//! Any bytes come back from etcd as they are: as text, or in base64.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use terraform_provider_etcd::plugin::private_state_format;
use unicode_normalization::UnicodeNormalization as _;

use super::{
    SERVERS_JSON, block_hcl, decode_base64, key_hcl, key_records, single_host_lab, single_member_config, stored_value,
};
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;

/// Values that the provider has to return as text.
const TEXT_VALUES: [&str; 7] =
    [r#"{"ca":"l1\nl2"}"#, "a\r\nb\r\n", "a\u{a0}b", "a\0b", "👩\u{200d}💻", "\u{feff}bom", ""];
/// Values that the provider must not return as text, but only in base64.
const BASE64_ONLY_VALUES: [&[u8]; 5] =
    [b"\xff\xfe", b"e\xcc\x81", b"x\n\x1b[2KNo changes.", br#"["x\n\u001b[2K"]"#, b"x\n\rNo changes."];
const RANDOM_CASES: usize = 24;

fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    let known: Vec<Vec<u8>> =
        TEXT_VALUES.map(str::as_bytes).iter().chain(&BASE64_ONLY_VALUES).map(|piece| piece.to_vec()).collect();
    let piece = prop_oneof![
        prop::sample::select(known),
        any::<String>().prop_map(String::into_bytes),
        prop::collection::vec(any::<u8>(), 0..8),
        prop::collection::vec(0..128u8, 0..8),
    ];
    prop::collection::vec(piece, 0..3).prop_map(|pieces| pieces.concat())
}

fn random_bytes(runner: &mut TestRunner) -> Vec<u8> {
    any_bytes().new_tree(runner).map(|tree| tree.current()).unwrap_or_default()
}

/// These bytes as a string of a configuration. `None` unless they are UTF-8 in normalization form C.
fn as_hcl_string(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| unicode_normalization::is_nfc(text))
}

/// Writes keys directly to etcd, as an application would.
fn put_all(lab: &etcd_lab::Lab, keys: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<()> {
    let quoted = |bytes: Vec<u8>| bytes.iter().fold(String::new(), |text, byte| text + &format!("\\x{byte:02x}"));
    let puts = keys.into_iter().map(|(key, value)| format!("put \"{}\" \"{}\"\n", quoted(key), quoted(value)));
    lab.write_file("a1", "/root/txn", format!("\n{}\n\n", puts.collect::<String>()).as_bytes())?;
    run_on(lab, "a1", "etcdctl-main txn </root/txn").map(drop)
}

fn keys_in_etcd(lab: &etcd_lab::Lab) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let records = key_records(lab, "/any/")?.into_iter();
    records.map(|(key, record)| Ok((key, decode_base64(&record["value"])?))).collect()
}

/// Checks that a value that was read, as `text` or else as `base64`, is exactly `bytes`. The configuration did not
/// contain the value.
fn assert_value_is_exact(text: &Value, base64: &Value, bytes: &[u8]) -> Result<()> {
    let read = text.as_str().map_or_else(|| decode_base64(base64), |text| Ok(text.into()))?;
    ensure!(read == bytes, "{} came back as {text} and {base64}", bytes.escape_ascii());
    ensure!(text.is_null() || !BASE64_ONLY_VALUES.contains(&bytes), "as text: {text}");
    Ok(())
}

fn assert_state_has_keys(terraform: &Terraform<'_>, desired: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<()> {
    let state = terraform.state()?;
    let resources = state["values"]["root_module"]["resources"].as_array().context("no resources")?;
    let keys: Vec<&Value> =
        resources.iter().filter(|one| one["type"] == "etcd_key").map(|one| &one["values"]).collect();
    ensure!(keys.len() == desired.len());
    for key in keys {
        let name = key["key"].as_str().unwrap_or_default();
        let bytes = desired.get(name.as_bytes()).with_context(|| format!("the name {name:?} was altered"))?;
        assert_value_is_exact(&key["value"], &key["value_base64"], bytes)?;
    }
    Ok(())
}

#[test]
fn any_name_and_value_comes_back_exactly() -> Result<()> {
    // `PROPTEST_RNG_SEED` chooses the cases.
    let mut runner = TestRunner::default();
    let lab = single_host_lab("keys-bytes")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let fixed = || TEXT_VALUES.map(str::as_bytes).into_iter().chain(BASE64_ONLY_VALUES).map(<[u8]>::to_vec);
    let mut name = |at: usize| match at {
        0 => format!("/any/{}", "long".repeat(300)),
        _ => format!("/any/{at}/{}", String::from_utf8_lossy(&random_bytes(&mut runner)).nfc()),
    };
    let names: Vec<String> = (0..RANDOM_CASES).map(&mut name).collect();
    let mut values = |first: Vec<Vec<u8>>| -> BTreeMap<Vec<u8>, Vec<u8>> {
        let values = first.into_iter().chain(std::iter::repeat_with(|| random_bytes(&mut runner)));
        names.iter().map(|name| name.clone().into_bytes()).zip(values).collect()
    };
    let (first, second) = (values(fixed().rev().collect()), values(fixed().collect()));
    let cases: Vec<Value> = names
        .iter()
        .map(|name| {
            let bytes = &first[name.as_bytes()];
            let base64 = as_hcl_string(bytes).is_none().then(|| STANDARD.encode(bytes));
            json!({ "name": name, "text": as_hcl_string(bytes), "base64": base64 })
        })
        .collect();
    terraform.write_file("cases.json", &json!(cases).to_string())?;
    let base = single_member_config(&lab)?.render() + "locals { cases = jsondecode(file(\"cases.json\")) }\n";
    let keys = |more: &str| {
        let arguments = "count = length(local.cases)\nkey = local.cases[count.index].name\n\
                         value = local.cases[count.index].text\nvalue_base64 = local.cases[count.index].base64\n";
        base.clone() + &block_hcl("resource \"etcd_key\"", "any", &format!("{arguments}{more}"))
    };
    terraform.converge(&keys(""))?;
    ensure!(keys_in_etcd(&lab)? == first, "a create altered a name or a value");

    put_all(&lab, second.clone())?;
    terraform.apply()?;
    ensure!(keys_in_etcd(&lab)? == first, "drift was not repaired");

    put_all(&lab, second.clone())?;
    let ignoring = keys("lifecycle { ignore_changes = [value, value_base64] }");
    terraform.write_file("main.tf", &ignoring)?;
    terraform.apply()?;
    assert_state_has_keys(&terraform, &second).context("the refresh")?;
    terraform.run(&["state", "rm", "etcd_key.any"])?.ok()?;
    let import = format!(
        "import {{\nfor_each = local.cases\nto = etcd_key.any[each.key]\n\
         id = jsonencode({{ cluster = \"main\", name = each.value.name, servers = {SERVERS_JSON} }})\n}}\n"
    );
    terraform.write_file("import.tf", &import)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(keys_in_etcd(&lab)? == second, "an import wrote to etcd");

    let third = values(fixed().rev().collect());
    put_all(&lab, third.clone())?;
    let read =
        block_hcl("data \"etcd_keys\"", "any", "count = length(local.cases)\nkey = local.cases[count.index].name");
    let output = "output \"read\" {\nvalue = [for one in data.etcd_keys.any : [one.values, one.values_base64]]\nsensitive = true\n}\n";
    terraform.write_file("import.tf", &(read + output))?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let read = terraform.output_value("read")?;
    for (at, name) in names.iter().enumerate() {
        let (text, base64) = (read[at][0].get(name).context("a name was altered")?, &read[at][1][name]);
        assert_value_is_exact(text, base64, &third[name.as_bytes()]).context("the data source")?;
        let bytes = &third[name.as_bytes()];
        ensure!(decode_base64(base64)? == *bytes);
        ensure!(text.is_string() || !TEXT_VALUES.iter().any(|one| one.as_bytes() == bytes), "no text: {base64}");
    }
    ensure!(keys_in_etcd(&lab)? == third, "an update wrote to etcd");
    Ok(())
}

#[test]
fn a_name_or_a_size_that_does_not_fit_is_refused_with_its_cause() -> Result<()> {
    let lab = single_host_lab("keys-unfit")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = single_member_config(&lab)?.render();
    terraform.converge(&base)?;
    for (at, (name, cause)) in BASE64_ONLY_VALUES.into_iter().zip(["UTF-8", "normal form C", "terminal"]).enumerate() {
        put_all(&lab, [([format!("/{at}/").as_bytes(), name].concat(), b"1".to_vec())])?;
        let read = block_hcl("data \"etcd_keys\"", "odd", &format!("prefix = \"/{at}/\""));
        terraform.write_file("main.tf", &(base.clone() + &read))?;
        terraform.run_with_codes("plan", &[])?.expect_refusal("access-key-not-text", &[cause])?;
    }
    terraform.write_file("main.tf", &(base.clone() + &key_hcl("big", "value = file(\"big\")")))?;
    let id = format!(r#"{{"cluster":"main","name":"/1/e\u0301","servers":{SERVERS_JSON}}}"#);
    terraform.write_file("big", &"v".repeat(1_600_000))?;
    let import = terraform.run(&["import", "-no-color", "etcd_key.big", &id])?;
    ensure!(!import.success() && import.stderr.contains("normal"), "{import:?}");
    let advice = r#""max-request-bytes" = "2200000""#;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-request-too-large", &[advice, "1572864"])?;
    let raised = single_member_config(&lab)?.with_member("config", format!("{{ {advice} }}")).render();
    terraform.write_file("big", &"v".repeat(2_097_152 - "/app/big".len()))?;
    terraform.converge(&(raised + &key_hcl("big", "value = file(\"big\")")))?;
    terraform.write_file("big", &"v".repeat(2_097_152))?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-value-too-large", &["max-request-bytes"])?;
    Ok(())
}

#[test]
fn users_and_roles_keep_their_names() -> Result<()> {
    let lab = single_host_lab("keys-names")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (name, prefix) = ("a\u{a0}👩\u{200d}💻", r#"{"a":"b\\c"}"#);
    let permissions = format!("name = \"{name}\"\npermissions = [{{ access = \"read\", prefix = {prefix:?} }}]");
    let text = single_member_config(&lab)?.render()
        + &block_hcl("resource \"etcd_role\"", "odd", &permissions)
        + &block_hcl("resource \"etcd_user\"", "odd", &format!("name = \"{name}\"\nroles = [etcd_role.odd.name]"));
    terraform.converge(&text)?;
    for address in ["etcd_role.odd", "etcd_user.odd"] {
        terraform.run(&["state", "rm", address])?.ok()?;
        let id = format!(r#"{{"cluster":"main","name":"{name}","servers":{SERVERS_JSON}}}"#);
        terraform.run(&["import", address, &id])?.ok()?;
    }
    terraform.assert_empty_plan()?;
    let before = run_etcdctl(&lab, "a1", &format!("role get '{name}'"))?;
    let foreign = format!(
        "etcdctl-main role grant-permission '{name}' read \"$(printf '\\377')\"
         role=$(printf 'x\\n\\033[2K'); etcdctl-main role add \"$role\"; etcdctl-main user grant-role '{name}' \"$role\""
    );
    run_on(&lab, "a1", &format!("({foreign}) >/dev/null"))?;
    let output = terraform
        .run_with_codes("apply", &[])?
        .expect_warning("text-withheld", &[])?
        .expect_warning("access-permission-not-text", &[])?;
    ensure!(!output.output.stdout.contains('\u{1b}'));
    terraform.assert_empty_plan()?;
    ensure!(run_etcdctl(&lab, "a1", &format!("role get '{name}'"))? == before);
    Ok(())
}

#[test]
fn an_altered_value_of_an_earlier_state_is_corrected_and_never_written() -> Result<()> {
    let lab = single_host_lab("keys-altered")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let first = key_hcl("json", "value = \"first\"\nlifecycle { ignore_changes = [value] }");
    terraform.converge(&(single_member_config(&lab)?.render() + &first))?;
    let exact = TEXT_VALUES[0];
    put_all(&lab, [(b"/app/json".to_vec(), exact.into())])?;
    // As the cleaner left it, and with the private state of that release. Another token imitates a restore.
    let alter = |restored: bool| -> Result<()> {
        let file = terraform.work_dir().join("terraform.tfstate");
        let mut state: Value = serde_json::from_str(&std::fs::read_to_string(&file)?)?;
        let mut resources = state["resources"].as_array_mut().into_iter().flatten();
        let key = &mut resources.find(|one| one["type"] == "etcd_key").context("no key")?["instances"][0];
        key["attributes"]["value"] = exact.replace('\\', "\u{fffd}").into();
        let (mut remembered, own) = private_state_format::decode(&decode_base64(&key["private"])?);
        let mut own: Value = serde_json::from_slice(&own)?;
        own["notes"] = json!([]);
        remembered.get_mut("cluster").context("no cluster")?[if restored { "token" } else { "domain" }] =
            "earlier".into();
        key["attributes"]["cluster_revision"] = "earlier".into();
        key["private"] = STANDARD.encode(private_state_format::encode(&remembered, own.to_string().as_bytes())).into();
        Ok(std::fs::write(file, state.to_string())?)
    };
    alter(false)?;
    terraform.run_with_codes("apply", &["-refresh=false"])?.expect_success()?;
    ensure!(stored_value(&lab, "json")? == exact.as_bytes());
    terraform.apply()?;
    ensure!(terraform.attributes("etcd_key.json")?["value"] == exact);

    alter(true)?;
    run_etcdctl(&lab, "a1", "del /app/json")?;
    terraform
        .run_with_codes("apply", &["-refresh=false"])?
        .expect_warning("access-key-not-written", &["terraform apply"])?;
    ensure!(key_records(&lab, "/app/")?.is_empty());
    terraform.apply()?;
    ensure!(stored_value(&lab, "json")? == b"first");
    Ok(())
}
