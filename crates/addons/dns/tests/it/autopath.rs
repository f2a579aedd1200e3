//! The server follows the rest of a pod's search path on its behalf.

use std::net::Ipv4Addr;
use std::sync::Arc;

use client::informer::Change;
use hickory_proto::rr::RecordType::{A, AAAA};
use serde_json::json;

use crate::forwarding::upstream;
use crate::server::{Server, start, summary};

/// Makes queries from loopback count as coming from a pod in the namespace `shop`.
fn asked_by_a_pod(server: Server) -> Server {
    let pod = json!({"metadata": {"namespace": "shop"}, "spec": {}, "status": {"podIPs": [{"ip": "127.0.0.1"}]}});
    server.autopath.apply_pod_change(&Change::Added(Arc::new(serde_json::from_value(pod).expect("a Pod"))));
    server.service("shop", "web", json!({"clusterIP": "10.96.0.20"}));
    server.service("bank", "web", json!({"clusterIP": "10.96.0.30"}));
    server
}

#[tokio::test]
async fn the_first_name_that_exists_answers() {
    let outside = upstream(true).await;
    let server = asked_by_a_pod(start(vec![outside.address]).await);
    for (short, record_type, expected) in [
        ("web", A, "NOERROR: A 10.96.0.20 | "),
        ("web.bank", A, "NOERROR: A 10.96.0.30, CNAME web.bank.svc.cluster.local. | "),
        // A later name's address must not be used, because the answers for both families must describe the same host.
        ("web.bank", AAAA, "NOERROR:  | SOA"),
        ("example.com", A, "NOERROR: A 192.0.2.1, CNAME example.com. | "),
    ] {
        let answer = server.ask(&format!("{short}.shop.svc.cluster.local."), record_type).await;
        assert_eq!(summary(&answer), expected, "{short} {record_type}");
    }
    assert!(server.metrics.encode().contains("coredns_autopath_success_total{server=\"dns://:53\"} 3"));
}

#[tokio::test]
async fn an_upstream_failure_leaves_the_search_to_the_pod() {
    let silent = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    for upstreams in [vec![], vec![silent.local_addr().expect("bound")]] {
        let server = asked_by_a_pod(start(upstreams).await);
        assert_eq!(summary(&server.ask("example.com.shop.svc.cluster.local.", A).await), "NXDOMAIN:  | SOA");
    }
}
