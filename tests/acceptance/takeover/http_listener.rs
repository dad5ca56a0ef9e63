//! Members that await their adoption have `listen-client-http-urls` in the configuration of their old service.

use anyhow::Result;
use etcd_lab::LabSpec;

use super::plain::{HOSTS, PlainSetup, adoption_config, create_plain_cluster, import_blocks};
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::user_cas::make_user_cas;

#[test]
fn members_with_a_separate_http_listener_are_adopted() -> Result<()> {
    let (setup, url) = (PlainSetup::HandWrittenTls, "https://127.0.0.1:2382");
    let lab = LabSpec::standard(&lab_prefix("adopt-http")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &HOSTS, README_ETCD_VERSION, setup, &terraform.work_dir())?;
    let add_option = format!("echo 'listen-client-http-urls: {url}' >>/etc/kv-store.yaml; systemctl restart kv-store");
    for host in HOSTS {
        run_on(&lab, host, &add_option)?;
        eventually("all members serve", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    }

    let configuration = adoption_config(&lab, &HOSTS, README_ETCD_VERSION, setup)?
        .with_member("config", format!("{{ listen-client-http-urls = {url:?} }}"));
    terraform.write_config_and_init(&(configuration.render() + &import_blocks(&lab, &HOSTS, setup, false)?))?;
    terraform.apply()?;
    terraform.assert_empty_plan()
}
