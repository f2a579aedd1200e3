//! Counts the requests that the API server makes itself: webhook calls and the writes of its built-in controllers.

use std::sync::{Arc, LazyLock};

use api::table::Text;
use prometheus_client::registry::Registry;

use super::{Counters, Series};

static REQUESTS: LazyLock<Counters<3>> = LazyLock::new(|| Counters {
    names: ["code", "host", "method"],
    series: Series(Arc::default()),
    constructor: Default::default,
});

/// Exports `rest_client_requests_total`, which all servers of a process share.
pub fn register_client_requests(registry: &mut Registry) {
    let help = "Number of webhook calls and internal API writes, by status code, host and method";
    registry.register("rest_client_requests", help, Series(REQUESTS.series.0.clone()));
}

/// Counts one request. `code` is `None` if there was no response.
pub fn record_client_request(host: &str, method: &'static str, code: Option<u16>) {
    let code = code.map_or(Text::from("<error>"), |code| code.to_string().into());
    REQUESTS.of([code, host.to_owned().into(), method.into()]).inc();
}
