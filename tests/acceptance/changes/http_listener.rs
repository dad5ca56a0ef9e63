//! With `listen-client-http-urls`, a member serves its metrics at another port than gRPC.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::run_on;
use crate::lab_prefix;

#[test]
fn a_separate_http_listener_comes_moves_and_goes() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("http-urls")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    let plain = Configuration::new(&lab, &hosts, ETCD_VERSION)?;
    let serves_metrics = |url: &str| {
        let fetch = format!("cd /etc/etcd/main/pki; curl -fsk --cert operator.crt --key operator.key {url}/metrics");
        hosts.iter().all(|host| run_on(&lab, host, &fetch).is_ok_and(|page| page.contains("has_leader 1")))
    };

    for (listen_url, url) in
        [("https://0.0.0.0:2382", "https://127.0.0.1:2382"), ("http://localhost:2383", "http://127.0.0.1:2383")]
    {
        let option = format!("{{ listen-client-http-urls = {listen_url:?} }}");
        fixture.terraform.converge(&plain.clone().with_member("config", option).render())?;
        ensure!(serves_metrics(url) && !serves_metrics("https://127.0.0.1:2379"), "{listen_url}");
    }
    fixture.terraform.converge(&plain.render())?;
    ensure!(serves_metrics("https://127.0.0.1:2379"));
    fixture.assert_healthy()
}
