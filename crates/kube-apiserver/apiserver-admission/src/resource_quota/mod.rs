//! ResourceQuota: charges creates and updates to the quotas of their namespace.

pub mod evaluator;

use api::table::Verbs;
use api::{ApiError, meta};
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::api::resource::v1::DeviceClass;
use registry::quota::{self, Demand, QuotaObject};
use serde_json::Value;

use self::evaluator::{Charge, ChargeError, QuotaEvaluator, QuotaStorage};
use crate::operation::Operation;
use crate::plugin::Attributes;

/// Charges a write. This is very cheap if no quota counts such objects, and writes nothing if the usage is unchanged.
pub async fn charge(
    evaluator: &QuotaEvaluator,
    storage: &dyn QuotaStorage,
    a: &Attributes<'_>,
    object: &Value,
) -> Result<Charge, ApiError> {
    let (cache, namespace) = (a.listers.cached("resourcequotas"), meta::namespace(object));
    if namespace.is_empty() || !may_use_quota(a, object) {
        return Ok(Charge::default());
    }
    a.listers.caches().wait_for_own_writes(cache).await?;
    let resource = quota::resource_name(&a.kind.row.group, &a.kind.row.plural);
    let limited = Some(&a.flags.settings.limited_resources).filter(|limited| limited.applies_to(&resource));
    if cache.is_empty() && limited.is_none() {
        return Ok(Charge::default());
    }
    let quotas = cache.in_namespace_checked(namespace)?;
    let mut quotas: Vec<ResourceQuota> =
        quotas.iter().map(|entry| entry.typed()).collect::<Result<_, _>>().map_err(ApiError::internal)?;
    if limited.is_none() && !quotas.iter().any(|q| quota::limits_resource(q, &resource)) {
        return Ok(Charge::default());
    }
    let read = |object: &Value| quota_subject(a, &resource, object).map_err(ApiError::internal);
    let demand = Demand { new: read(object)?, old: a.old.map(read).transpose()?, lenient: a.subresource == "status" };
    let now = a.writer.now;
    if let Some(limited) = limited {
        limited.check(&resource, &quotas, &demand, now).map_err(|why| a.forbidden(meta::name(object), &why))?;
    }
    quotas.retain(|q| quota::limits_resource(q, &resource));
    if quota::admit(&quotas, &demand, now).is_ok_and(|added| added.iter().all(|amounts| amounts.is_empty())) {
        return Ok(Charge::default());
    }
    // This future is boxed. Otherwise the future of every write would reserve space for it, and copy that when moved.
    let charged = Box::pin(evaluator.charge(storage, namespace, demand, now, a.writer.dry_run)).await;
    charged.map_err(|refusal| match refusal {
        ChargeError::Exceeded(why) => a.forbidden(meta::name(object), &why),
        ChargeError::Failed(error) => error,
    })
}

fn quota_subject(
    a: &Attributes<'_>,
    resource: &str,
    object: &Value,
) -> Result<QuotaObject<'static>, serde_json::Error> {
    let mut subject = QuotaObject::read(resource, object)?;
    if let QuotaObject::DeviceClaim(claim, extended) = &mut subject {
        let cache = |group, plural| a.listers.cached(&a.listers.kind(group, "v1", plural).storage_path);
        let classes = cache("resource.k8s.io", "deviceclasses").all();
        let classes: Vec<DeviceClass> = classes.iter().map(|class| class.typed()).collect::<Result<_, _>>()?;
        let owner = meta::controller(object).and_then(|owner| owner["name"].as_str());
        let pod = owner.and_then(|name| cache("", "pods").get(&format!("{}/{name}", meta::namespace(object))));
        let pod = pod.map(|pod| pod.typed()).transpose()?;
        *extended = quota::as_extended(claim, &Vec::from_iter(&classes), pod.as_ref(), a.writer.now);
    }
    Ok(subject)
}

/// Returns whether the write can use quota. All creates can, except of Events and objects that are not stored. Few
/// updates can.
fn may_use_quota(a: &Attributes<'_>, object: &Value) -> bool {
    let deadline = |pod: &Value| pod.pointer("/spec/activeDeadlineSeconds").is_some_and(Value::is_number);
    let is = |plural: &str| a.kind.is("", plural);
    match (a.operation, a.subresource) {
        (Operation::Create, "") => {
            a.kind.row.verbs == Verbs::Stored && (a.kind.custom.is_some() || a.kind.row.plural != "events")
        }
        (Operation::Update, "") if is("pods") => a.old.is_some_and(|old| deadline(old) != deadline(object)),
        (Operation::Update, "") => is("services") || is("persistentvolumeclaims"),
        (Operation::Update, "resize") => is("pods"),
        (Operation::Update, "status") => is("persistentvolumeclaims"),
        _ => false,
    }
}
