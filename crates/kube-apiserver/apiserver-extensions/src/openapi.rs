//! Serves `/openapi/v2` and the index at `/openapi/v3`.

use apiserver_model::catalog::Catalog;
use apiserver_model::catalog::documents::Document;
use apiserver_model::http::reply::Reply;
use apiserver_request::request::Request;
use http::{HeaderValue, header};

use crate::aggregation;
use crate::etag::document;

/// Serves the index of OpenAPI v3 documents, including those of aggregated APIs.
pub fn openapi_v3(aggregated: &aggregation::Aggregated, catalog: &Catalog, request: &Request) -> Reply {
    let (own, versions) = (&catalog.documents.openapi_v3(catalog).0, aggregated.versions());
    if versions.remotes().next().is_none() {
        return document(request, own, None);
    }
    let mut index = serde_json::from_slice(&own.bytes).expect("the index was made here, as JSON");
    aggregation::merge_index(&mut index, &versions);
    document(request, &Document::json(&index), None)
}

/// Serves the OpenAPI v2 document. kubectl requests protobuf under two different media types.
pub fn openapi_v2(aggregated: &aggregation::Aggregated, catalog: &Catalog, request: &Request) -> Reply {
    const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    let accept = request.header("accept");
    let protobuf = accept.contains("proto-openapi.spec.v2@v1.0+protobuf")
        || accept.contains("proto-openapi.spec.v2.v1.0+protobuf");
    let others = aggregated.versions().remotes().filter_map(|remote| remote.known().openapi_v2.clone()).collect();
    let v2 = catalog.documents.openapi_v2(others);
    let made = v2.document(&catalog.table, protobuf);
    let mut reply = document(request, made, None);
    if protobuf {
        reply.content_type = HeaderValue::from_static(PROTOBUF);
    }
    reply.with(header::VARY, HeaderValue::from_static("Accept"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::crd::CrdKinds;

    #[test]
    fn a_custom_resource_has_only_its_own_document_made() {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let definition = json!({
            "metadata": {"name": "tides.sea.example.com"},
            "spec": {
                "group": "sea.example.com", "scope": "Namespaced", "names": {"plural": "tides", "kind": "Tide"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        });
        let definition = serde_json::from_value(definition).expect("a definition");
        let defined = CrdKinds::new(&definition).expect("it can be served");
        let before = Catalog::builtin();
        let (_, old) = before.documents.openapi_v3(&before);
        let after = before.with(&defined.served, &defined.unserved);
        let (_, new) = after.documents.openapi_v3(&after);
        assert_eq!(new.len(), old.len() + 1);
        for (path, document) in new {
            let made_anew = old.get(path).is_none_or(|old| old.bytes.as_ptr() != document.bytes.as_ptr());
            assert_eq!(made_anew, path == "apis/sea.example.com/v1", "{path}");
        }
    }

    #[test]
    fn version_and_discovery_are_described() {
        let catalog = Catalog::builtin();
        let (index, documents) = catalog.documents.openapi_v3(&catalog);
        let parse = |document: &Document| serde_json::from_slice::<serde_json::Value>(&document.bytes).expect("JSON");
        assert!(parse(index)["paths"]["version"].is_object());
        assert!(
            parse(&documents["version"])["components"]["schemas"]["io.k8s.apimachinery.pkg.version.Info"].is_object()
        );
        let core = parse(&documents["api/v1"]);
        let list = &core["components"]["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList"];
        assert_eq!(
            list["x-kubernetes-group-version-kind"],
            json!([{"group": "", "version": "v1", "kind": "APIResourceList"}])
        );
    }
}
