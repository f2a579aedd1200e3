//! Stops the writes of a scheduler that has lost its Lease.

use client::leader::LeadershipDeadline;

/// Wraps a client so that every request but GET fails once `tenure` has lapsed, including requests in progress.
///
/// The next leader assigns the same node capacity again. A write that is still rate limited, or blocked in a webhook,
/// could otherwise overcommit a node.
pub(crate) fn fence_writes(client: kube::Client, tenure: LeadershipDeadline) -> kube::Client {
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let (client, tenure) = (client.clone(), tenure.clone());
        async move {
            let writes = request.method() != http::Method::GET;
            tokio::select! {
                biased;
                () = tenure.wait_for_expiry(), if writes => Err(kube::Error::Service("scheduler lost leadership".into())),
                answer = client.send(request) => answer,
            }
        }
    });
    kube::Client::new(service, "default")
}
