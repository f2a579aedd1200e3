//! The pods that the benchmarks run, and the objects that those pods need.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;
use serde_json::{Value, json};

use super::requests::post;
use crate::api::connection::ApiRequest;

const CHART_POD: &str = include_str!("../../data/chart-pod.json");

#[derive(Debug, Clone, Copy, PartialEq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum PodShape {
    /// Like a Helm chart's: two containers, probes, a ConfigMap, a Secret, an emptyDir and a ServiceAccount token
    Chart,
    /// One container and a ServiceAccount token
    Minimal,
}

impl PodShape {
    /// Returns a pod template whose label `app` has this value.
    pub fn template(self, app: &str) -> Value {
        if self == Self::Chart {
            let text = CHART_POD.replace("$APP", app).replace("$CHECKSUM", &checksum(app));
            return serde_json::from_str(&text).expect("chart-pod.json is valid JSON");
        }
        let requests = json!({"cpu": "10m", "memory": "32Mi"});
        let container = json!({"name": "main", "image": "main", "resources": {"requests": requests}});
        json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [container]}})
    }

    pub fn pod(self, app: &str, name: &str) -> Value {
        let mut pod = self.template(app);
        pod["metadata"]["name"] = name.into();
        pod
    }

    /// Returns the Deployment `web-N`, whose name is also its pods' `app`.
    pub fn deployment(self, n: usize, replicas: usize) -> Value {
        let app = format!("web-{n}");
        json!({"metadata": {"name": app, "labels": {"bench": "true"}},
            "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": self.template(&app)}})
    }

    /// Returns the requests that create the objects without which the pods of `app` do not start.
    pub fn dependencies(self, namespace: &str, app: &str) -> Vec<ApiRequest> {
        if self == Self::Minimal {
            return Vec::new();
        }
        let (path, metadata) = (format!("/api/v1/namespaces/{namespace}"), json!({"name": app}));
        let config = format!("name: {app}\ndatabase: {app}-db.{namespace}.svc:5432\ntimeout: 30s\n");
        vec![
            post(format!("{path}/configmaps"), &json!({"metadata": metadata, "data": {"config.yaml": config}})),
            post(format!("{path}/secrets"), &json!({"metadata": metadata, "stringData": {"password": checksum(app)}})),
        ]
    }
}

/// Returns 64 hex digits that differ between apps, so that they compress no better than a real checksum.
fn checksum(app: &str) -> String {
    let part = |n: u8| {
        let mut hasher = DefaultHasher::new();
        (app, n).hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    };
    [0, 1, 2, 3].map(part).concat()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;

    use super::*;

    #[test]
    fn templates_have_no_unknown_fields_or_placeholders() {
        for shape in [PodShape::Chart, PodShape::Minimal] {
            let sent = shape.deployment(7, 3);
            let typed: Deployment = serde_json::from_value(sent.clone()).expect("a Deployment");
            assert_eq!(json!(typed)["spec"], sent["spec"]);
            assert_eq!(sent["spec"]["template"]["metadata"]["labels"]["app"], "web-7");
            assert!(!sent.to_string().contains('$'));
        }
    }
}
