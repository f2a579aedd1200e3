//! The request benchmarks. Each is one row of [`BENCHMARKS`].

use anyhow::{Context, Result};
use bytes::Bytes;
use http::Method;
use serde_json::Value;

use super::connection::{ApiRequest, Connection, JSON};
use super::connection_for;
use super::pods::{self, Pods};
use crate::workloads::{Client, Clients};

pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const MERGE_PATCH: &str = "application/merge-patch+json";
/// The distance between the clients' first pods, so that they seldom use the same one.
const CLIENT_POD_STRIDE: usize = 7919;
/// The placeholder that each update replaces with a counter of the same length.
const PLACEHOLDER: &str = "0000000000";

/// A client's number, and the number of its request.
#[derive(Debug, Clone, Copy)]
struct RequestId {
    client: usize,
    count: usize,
}

impl RequestId {
    fn pod_index(self) -> usize {
        self.client * CLIENT_POD_STRIDE + self.count
    }
}

#[derive(Clone, Copy)]
enum RequestSource {
    /// The same request every time.
    Same {
        path: fn() -> String,
        accept: &'static str,
    },
    Each(fn(&Pods, RequestId) -> ApiRequest),
    /// Each client updates its own pod repeatedly.
    Update,
}

#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    pub lists_all: bool,
    pub writes: bool,
    source: RequestSource,
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

const fn list_benchmark(name: &'static str, accept: &'static str) -> Kind {
    Kind {
        name,
        lists_all: true,
        writes: false,
        source: RequestSource::Same { path: || "/api/v1/pods".to_owned(), accept },
    }
}

const fn partial_list_benchmark(name: &'static str, path: fn() -> String) -> Kind {
    Kind { name, lists_all: false, writes: false, source: RequestSource::Same { path, accept: JSON } }
}

const fn single_object_benchmark(name: &'static str, source: RequestSource) -> Kind {
    Kind { name, lists_all: false, writes: false, source }
}

const fn write_benchmark(name: &'static str, source: RequestSource) -> Kind {
    Kind { writes: true, ..single_object_benchmark(name, source) }
}

/// The benchmarks that create objects come last, because the new objects would change the list benchmarks.
pub const BENCHMARKS: &[Kind] = &[
    list_benchmark("list", JSON),
    list_benchmark("list-protobuf", PROTOBUF),
    list_benchmark("list-table", TABLE),
    partial_list_benchmark("list-namespace", || pods::namespace(0) + "/pods"),
    partial_list_benchmark("list-label", || "/api/v1/pods?labelSelector=app%3Dapp-7".to_owned()),
    single_object_benchmark("get", RequestSource::Each(|pods, id| ApiRequest::get(pods.path(id.pod_index())))),
    write_benchmark("patch", RequestSource::Each(patch)),
    write_benchmark("update", RequestSource::Update),
    write_benchmark("create", RequestSource::Each(create)),
    write_benchmark("create-empty", RequestSource::Each(create_empty)),
];

/// Returns the rows with these names, or all if there are none.
pub fn benchmarks_named(names: &[String]) -> Result<Vec<&'static Kind>> {
    if names.is_empty() {
        return Ok(BENCHMARKS.iter().collect());
    }
    let known = || BENCHMARKS.iter().map(|kind| kind.name).collect::<Vec<_>>().join(", ");
    let find = |name: &String| BENCHMARKS.iter().find(|kind| kind.name == name);
    names.iter().map(|name| find(name).with_context(|| format!("{name} is not one of {}", known()))).collect()
}

fn patch(pods: &Pods, id: RequestId) -> ApiRequest {
    // The value is random, because repeating an earlier row's value would be a no-op without a write.
    let body = format!(r#"{{"metadata":{{"annotations":{{"example.com/turn":"{}"}}}}}}"#, rand::random::<u32>());
    ApiRequest { content_type: MERGE_PATCH, ..ApiRequest::json(Method::PATCH, pods.path(id.pod_index()), body) }
}

fn create(_: &Pods, id: RequestId) -> ApiRequest {
    // The random suffix keeps the names of different rows apart.
    let name = format!("new-{}-{}-{:x}", id.client, id.count, rand::random::<u32>());
    ApiRequest::json(Method::POST, pods::namespace(id.client) + "/pods", pods::manifest(&name, id.count).to_string())
}

/// Creates an empty ConfigMap, to measure the fixed cost of a write through the server and the store.
fn create_empty(_: &Pods, id: RequestId) -> ApiRequest {
    let body = format!(r#"{{"metadata":{{"name":"new-{:x}"}}}}"#, rand::random::<u64>());
    ApiRequest::json(Method::POST, pods::namespace(id.client) + "/configmaps", body)
}

pub async fn clients(kind: &Kind, pods: &Pods, connections: &[Connection], count: usize) -> Result<Clients> {
    let mut clients: Clients = Vec::with_capacity(count);
    for client in 0..count {
        let connection = connection_for(connections, client);
        let next: NextRequest = match kind.source {
            RequestSource::Same { path, accept } => {
                let request = ApiRequest { accept, ..ApiRequest::get(path()) };
                Box::new(move |_| request.clone())
            }
            RequestSource::Each(request) => {
                let pods = *pods;
                Box::new(move |count| request(&pods, RequestId { client, count }))
            }
            RequestSource::Update => update(&connection, pods.path(client)).await?,
        };
        clients.push(Box::new(Requester { connection, next, count: 0 }));
    }
    Ok(clients)
}

type NextRequest = Box<dyn FnMut(usize) -> ApiRequest + Send>;

/// Returns requests that replace the whole pod, each with a different annotation.
async fn update(connection: &Connection, path: String) -> Result<NextRequest> {
    let mut pod: Value = connection.read(ApiRequest::get(path.clone())).await?;
    let metadata = pod["metadata"].as_object_mut().context("the pod has no metadata")?;
    // Update unconditionally, whatever other clients have written.
    metadata.remove("resourceVersion");
    metadata.remove("managedFields");
    pod["metadata"]["annotations"]["example.com/turn"] = PLACEHOLDER.into();
    let text = pod.to_string();
    let (before, after) = text.split_once(PLACEHOLDER).context("it was just put there")?;
    let (before, after) = (before.to_owned(), after.to_owned());
    Ok(Box::new(move |count| {
        let body = Bytes::from(format!("{before}{count:0width$}{after}", width = PLACEHOLDER.len()));
        ApiRequest::json(Method::PUT, path.clone(), body)
    }))
}

struct Requester {
    connection: Connection,
    next: NextRequest,
    count: usize,
}

#[async_trait::async_trait]
impl Client for Requester {
    async fn request(&mut self) -> Result<u64> {
        self.count += 1;
        self.connection.send((self.next)(self.count)).await?;
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_by_name() {
        assert_eq!(benchmarks_named(&[]).expect("all").len(), BENCHMARKS.len());
        assert_eq!(benchmarks_named(&["get".to_owned()]).expect("known")[0].name, "get");
        assert!(
            benchmarks_named(&["got".to_owned()])
                .is_err_and(|error| error.to_string().contains("got is not one of list,"))
        );
    }
}
