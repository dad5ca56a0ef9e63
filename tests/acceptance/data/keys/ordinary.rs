//! An ordinary create, update or delete of a key is one request, and so is its refresh.

use anyhow::{Result, ensure};

use super::{block_hcl, key_records, single_host_lab, single_member_config};
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;

const KEYS: u64 = 60;
const COUNT_REQUESTS: &str = r#"cd /etc/etcd/main/pki; curl -sk --cert operator.crt --key operator.key https://127.0.0.1:2379/metrics |
    awk '/^grpc_server_started_total.*etcdserverpb.KV/ { sum += $2 } END { print sum }'"#;

#[test]
fn each_key_takes_one_request_also_beside_a_prefix() -> Result<()> {
    let lab = single_host_lab("keys-ordinary")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let prefix = block_hcl("resource \"etcd_key_prefix\"", "other", "prefix = \"/other/\"\nvalues = { a = \"1\" }");
    let cluster = single_member_config(&lab)?.render() + &prefix;
    terraform.converge(&cluster)?;
    let with_keys = |value: &str| {
        let arguments = format!("count = {KEYS}\nkey = \"/app/${{count.index}}\"\nvalue = {value:?}");
        cluster.clone() + &block_hcl("resource \"etcd_key\"", "many", &arguments)
    };
    let requests = || anyhow::Ok(run_on(&lab, "a1", COUNT_REQUESTS)?.parse::<u64>()?);
    let apply_without_refresh = &["apply", "-auto-approve", "-refresh=false", "-parallelism=1"][..];
    for (text, command, keys_left) in [
        (with_keys("one"), apply_without_refresh, KEYS),
        (with_keys("one"), &["plan", "-detailed-exitcode", "-parallelism=1"], KEYS),
        (with_keys("two"), apply_without_refresh, KEYS),
        (cluster.clone(), apply_without_refresh, 0),
    ] {
        terraform.write_file("main.tf", &text)?;
        let before = requests()?;
        terraform.run(command)?.ok()?;
        let sent = requests()? - before;
        ensure!((KEYS..KEYS * 3 / 2).contains(&sent), "{command:?} sent {sent} requests");
        ensure!(key_records(&lab, "/app/")?.len() as u64 == keys_left);
    }

    // Under the prefix's own keys, a create still reads and decides.
    run_etcdctl(&lab, "a1", "del /other/a")?;
    let taken = block_hcl("resource \"etcd_key\"", "taken", "key = \"/other/a\"\nvalue = \"2\"");
    let other_state = "removed {\nfrom = etcd_key_prefix.other\nlifecycle { destroy = false }\n}\n";
    terraform.converge(&(single_member_config(&lab)?.render() + other_state))?;
    terraform.write_file("main.tf", &(single_member_config(&lab)?.render() + &taken))?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-prefix-overlaps", &[]).map(drop)
}
