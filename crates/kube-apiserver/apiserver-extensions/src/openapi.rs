//! Serves `/openapi/v2` and `/openapi/v3`.

use std::sync::Arc;

use apiserver_model::catalog::Catalog;
use apiserver_model::catalog::documents::Document;
use apiserver_model::http::parts::ChunkedBody;
use apiserver_model::http::reply::{Payload, Reply};
use apiserver_request::request::Request;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};

use crate::aggregation;
use crate::etag::{serve_document, tagged};

/// Serves the index of OpenAPI v3 documents, including those of aggregated APIs.
pub fn openapi_v3(aggregated: &aggregation::Aggregator, catalog: &Catalog, request: &Request) -> Reply {
    let (own, versions) = (&catalog.documents.packed_v3(catalog).0, aggregated.routing_table());
    if versions.remotes().next().is_none() {
        return serve_document(request, own, None);
    }
    let mut index = serde_json::from_slice(&own.bytes).expect("the index was made here, as JSON");
    aggregation::merge_openapi_index(&mut index, &versions);
    serve_document(request, &Document::json(&index), None)
}

/// Serves the OpenAPI v3 document at `path`, such as `apis/apps/v1`.
pub fn openapi_v3_document(catalog: &Catalog, request: &Request, path: &str) -> Reply {
    let Some(found) = catalog.documents.packed_v3(catalog).1.get(path) else { return Reply::not_found() };
    let is_packed = request.accept.gzip && !request.accept.pretty;
    let payload = || if is_packed { joined(found.gzip.clone(), b"") } else { Payload::Bytes(found.json()) };
    let reply = tagged(request, &found.hash, request.query.non_empty("hash"), payload);
    if is_packed && reply.code == StatusCode::OK {
        let reply = reply.with_header(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        return reply.with_header(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    reply
}

/// Serves the OpenAPI v2 document. kubectl requests protobuf under two different media types.
pub fn openapi_v2(aggregated: &aggregation::Aggregator, catalog: &Catalog, request: &Request) -> Reply {
    const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    let accept = request.header("accept");
    let protobuf = accept.contains("proto-openapi.spec.v2@v1.0+protobuf")
        || accept.contains("proto-openapi.spec.v2.v1.0+protobuf");
    let others = aggregated.routing_table().remotes().filter_map(|remote| remote.state().openapi_v2.clone()).collect();
    let v2 = catalog.documents.openapi_v2(others);
    let made = v2.encoded_fragments(&catalog.table, protobuf);
    // Like every JSON response, it ends with a line break.
    let mut reply =
        tagged(request, &made.hash, None, || joined(made.pieces.clone(), if protobuf { b"" } else { b"\n" }));
    if protobuf {
        reply.content_type = HeaderValue::from_static(PROTOBUF);
    }
    reply.with_header(header::VARY, HeaderValue::from_static("Accept"))
}

fn joined(pieces: Arc<[Bytes]>, end: &'static [u8]) -> Payload {
    let length = pieces.iter().map(Bytes::len).sum::<usize>() + end.len();
    let end = (!end.is_empty()).then(|| Bytes::from_static(end));
    Payload::Parts(ChunkedBody::sized(length, (0..pieces.len()).map(move |at| pieces[at].clone()).chain(end)))
}

#[cfg(test)]
mod tests {
    use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
    use schema::Schemas;
    use schema::openapi::{self, AggregatedSpec};
    use serde_json::json;

    use super::*;
    use crate::crd::CrdKinds;

    fn definition(group: &str, kind: &str) -> CustomResourceDefinition {
        let schema = json!({"openAPIV3Schema": {"type": "object", "description": "\"é\"", "properties": {
            "replicas": {"type": "integer", "minimum": 1, "default": 1, "nullable": true},
            "port": {"x-kubernetes-int-or-string": true, "enum": [1, "a", null]},
            "pods": {"type": "array", "items": {"type": "object", "x-kubernetes-embedded-resource": true}},
        }}});
        let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
        let subresources = if kind == "Wind" { json!({}) } else { json!({"scale": scale}) };
        let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema, "subresources": subresources});
        let names = json!({"plural": format!("{}s", kind.to_lowercase()), "kind": kind});
        let spec =
            json!({"group": group, "scope": "Namespaced", "names": names, "versions": [version("v1"), version("v2")]});
        serde_json::from_value(json!({"spec": spec})).expect("a definition")
    }

    fn served(group: &str, kind: &str) -> Vec<Arc<apiserver_model::catalog::Kind>> {
        CrdKinds::with_lazy_schemas(&definition(group, kind)).expect("it can be served").served
    }

    #[test]
    fn documents_from_fragments_equal_those_rendered_whole() {
        let names = [("sea.io", "Tide"), ("sea.io", "Wave"), ("air.io", "Wind"), ("networking.k8s.io", "Buoy")];
        let compiled = |(group, kind)| CrdKinds::new(&definition(group, kind)).expect("it can be served").served;
        let whole = Catalog::builtin().with(&names.map(compiled).concat(), []).table;
        let catalog = Catalog::builtin().with(&names.map(|(group, kind)| served(group, kind)).concat(), []);
        assert!(catalog.table.rows().iter().filter_map(|row| row.custom.as_ref()).all(|row| row.schema.is_none()));

        let taken = ["io.sea.v1.Tide", "io.k8s.api.core.v1.Pod", "Own"];
        let references = taken.map(|name| json!({"$ref": format!("#/definitions/{name}")}));
        let theirs = json!({
            "paths": {"/apis/m.io/v1/": {"x-uses": references}},
            "definitions": serde_json::Value::from_iter(taken.map(|name| (name, json!({"type": "string"})))),
        });
        let others = vec![Arc::new(AggregatedSpec::of(&theirs, "m.io", "v1").expect("it is whole"))];
        let (v2, schemas) = (catalog.documents.openapi_v2(others.clone()), Schemas::builtin());
        assert!(
            v2.encoded_fragments(&catalog.table, false).pieces.concat()
                == openapi::Release("v1.36.0").v2(schemas, &whole, &others)
        );
        assert!(
            v2.encoded_fragments(&catalog.table, true).pieces.concat()
                == openapi::Release("v1.36.0").v2_protobuf(schemas, &whole, &others)
        );
        let (_, v3) = catalog.documents.packed_v3(&catalog);
        for (group, _) in names {
            let served = v3[&format!("apis/{group}/v1")].json();
            let (served, expected) = (&served[..], &openapi::Release("v1.36.0").v3(schemas, &whole, group, "v1")[..]);
            let parse = |json| serde_json::from_slice::<serde_json::Value>(json).expect("JSON");
            assert!(served.len() == expected.len() && parse(served) == parse(expected), "{group}");
        }
    }

    #[test]
    fn a_new_custom_resource_renders_only_its_own_part_of_v2() {
        let (builtin, tides) = (Catalog::builtin(), served("sea.io", "Tide"));
        let both = [tides.clone(), served("air.io", "Wind")].concat();
        let [(old, old_hash), (new, new_hash)] = [tides, both].map(|kinds| {
            let catalog = builtin.with(&kinds, []);
            let v2 = catalog.documents.openapi_v2(Vec::new());
            let made = v2.encoded_fragments(&catalog.table, true);
            (made.pieces.clone(), made.hash.clone())
        });
        assert_ne!(old_hash, new_hash);
        let is_new = |piece: &&Bytes| old.iter().all(|old| old.as_ptr() != piece.as_ptr());
        let rendered: Vec<_> = new.iter().filter(is_new).filter(|piece| piece.len() > 200).collect();
        assert!(!rendered.is_empty() && rendered.iter().all(|piece| String::from_utf8_lossy(piece).contains("Wind")));
    }

    #[test]
    fn the_documents_of_a_deleted_group_are_freed() {
        let builtin = Catalog::builtin();
        let catalog = builtin.with(&served("sea.io", "Tide"), []);
        let document = catalog.documents.packed_v3(&catalog).1["apis/sea.io/v1"].gzip[2].clone();
        let row = Arc::downgrade(catalog.table.by_plural("sea.io", "v1", "tides").expect("it is served"));
        assert!(!document.is_unique());
        drop(catalog);
        let _next = builtin.with(&[], []);
        assert!(document.is_unique() && row.upgrade().is_none());
    }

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
        let (_, old) = before.documents.packed_v3(&before);
        let after = before.with(&defined.served, &defined.unserved);
        let (_, new) = after.documents.packed_v3(&after);
        assert_eq!(new.len(), old.len() + 1);
        for (path, document) in new {
            let made_anew = old.get(path).is_none_or(|old| !Arc::ptr_eq(&old.gzip, &document.gzip));
            assert_eq!(made_anew, path == "apis/sea.example.com/v1", "{path}");
        }
    }

    #[test]
    fn version_and_discovery_are_described() {
        let catalog = Catalog::builtin();
        let (index, documents) = catalog.documents.packed_v3(&catalog);
        let parse = |json: &[u8]| serde_json::from_slice::<serde_json::Value>(json).expect("JSON");
        assert!(parse(&index.bytes)["paths"]["version"].is_object());
        assert!(
            parse(&documents["version"].json())["components"]["schemas"]["io.k8s.apimachinery.pkg.version.Info"]
                .is_object()
        );
        let core = parse(&documents["api/v1"].json());
        let list = &core["components"]["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList"];
        assert_eq!(
            list["x-kubernetes-group-version-kind"],
            json!([{"group": "", "version": "v1", "kind": "APIResourceList"}])
        );
    }
}
