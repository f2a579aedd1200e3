//! Device requests and DeviceClasses, with their CEL selectors compiled.

use api::devices::tolerates;
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceClassConfiguration, DeviceRequest, DeviceSelector, DeviceSubRequest, DeviceTaint,
    DeviceToleration, ResourceClaim,
};
use schema::cel::{Expression, device};

use super::allocator::CostBudget;
use super::capacity::{self, Amounts};
use super::pool::PoolDevice;
use super::{Claim, Devices};

#[derive(Debug)]
pub(super) struct Class {
    pub object: DeviceClass,
    selectors: Result<Vec<Expression>, String>,
    pub config: Vec<DeviceClassConfiguration>,
}

impl Class {
    pub fn new(class: &DeviceClass) -> Self {
        let spec = class.spec.clone().unwrap_or_default();
        Self { object: class.clone(), selectors: compiled(&spec.selectors), config: spec.config.unwrap_or_default() }
    }
}

/// A request, or one of its alternatives.
#[derive(Debug)]
pub(super) struct Subrequest {
    /// `request`, or `request/alternative`.
    pub name: String,
    class: String,
    selectors: Vec<Expression>,
    /// `None` for `allocationMode: All`.
    pub count: Option<usize>,
    pub is_admin: bool,
    pub tolerations: Option<Vec<DeviceToleration>>,
    pub capacity: Amounts,
}

/// An unallocated ResourceClaim, with the alternatives of each request in order of preference.
pub(crate) struct PendingClaim<'a> {
    pub claim: &'a ResourceClaim,
    pub(super) requests: Vec<Vec<(&'a Subrequest, &'a Class)>>,
}

impl<'a> PendingClaim<'a> {
    pub fn new(claim: &'a Claim, devices: &'a Devices) -> Result<Self, String> {
        let requests = || api::devices::requests(&claim.object).iter();
        let subrequests = claim.subrequests.get_or_init(|| requests().map(alternatives).collect());
        let with_class = |subrequest: &'a Subrequest| match devices.classes.get(&*subrequest.class) {
            Some(class) => Ok((subrequest, &**class)),
            None => Err(format!("request {}: device class {} does not exist", subrequest.name, subrequest.class)),
        };
        let requests = subrequests.as_ref()?.iter().map(|subrequests| subrequests.iter().map(with_class).collect());
        Ok(Self { claim: &claim.object, requests: requests.collect::<Result<_, _>>()? })
    }

    /// Returns `namespace/name` of the ResourceClaim.
    pub fn key(&self) -> String {
        let meta = &self.claim.metadata;
        [&meta.namespace, &meta.name].map(|part| part.as_deref().unwrap_or_default()).join("/")
    }

    pub fn has_alternatives(&self) -> bool {
        self.requests.iter().any(|subrequests| subrequests.len() > 1)
    }
}

fn alternatives(request: &DeviceRequest) -> Result<Vec<Subrequest>, String> {
    let Some(exact) = request.exactly.clone() else {
        let one =
            |one: &DeviceSubRequest| Subrequest::new(format!("{}/{}", request.name, one.name), one.clone(), false);
        return request.first_available.iter().flatten().map(one).collect();
    };
    let only = DeviceSubRequest {
        name: String::new(),
        allocation_mode: exact.allocation_mode,
        capacity: exact.capacity,
        count: exact.count,
        derived_attributes: exact.derived_attributes,
        device_class_name: exact.device_class_name,
        selectors: exact.selectors,
        tolerations: exact.tolerations,
    };
    Ok(vec![Subrequest::new(request.name.clone(), only, exact.admin_access == Some(true))?])
}

fn compiled(selectors: &Option<Vec<DeviceSelector>>) -> Result<Vec<Expression>, String> {
    let compile = |selector: &DeviceSelector| match &selector.cel {
        Some(cel) => device::compile(&cel.expression).map_err(|error| error.to_string()),
        None => Err("a selector is of an unknown kind".to_owned()),
    };
    selectors.iter().flatten().map(compile).collect()
}

impl Subrequest {
    fn new(name: String, request: DeviceSubRequest, is_admin: bool) -> Result<Self, String> {
        let count = match request.allocation_mode.as_deref() {
            Some("All") => None,
            None | Some("ExactCount") => Some(usize::try_from(request.count.unwrap_or(1)).unwrap_or(usize::MAX)),
            Some(other) => return Err(format!("request {name}: unsupported count mode {other}")),
        };
        Ok(Self {
            selectors: compiled(&request.selectors).map_err(|why| format!("request {name}: {why}"))?,
            capacity: capacity::parse_amounts(
                request.capacity.as_ref().and_then(|capacity| capacity.requests.as_ref()),
            ),
            class: request.device_class_name,
            tolerations: request.tolerations,
            name,
            count,
            is_admin,
        })
    }

    /// Evaluates the class's selectors first, because a request's selector may rely on attributes that only that
    /// class's devices have.
    pub fn selects(&self, class: &Class, offer: &PoolDevice, budget: &CostBudget) -> Result<bool, String> {
        let of_class = class.selectors.as_ref().map_err(|why| format!("class {}: {why}", self.class))?;
        for (whose, name, selectors) in [("class", &self.class, of_class), ("request", &self.name, &self.selectors)] {
            for (at, selector) in selectors.iter().enumerate() {
                let failed = |cause: &str| format!("{whose} {name}: selector #{at}: CEL runtime error: {cause}");
                let mut cost = 0;
                let is_selected = offer.cel_input().is_selected_by(selector, &mut cost);
                budget.charge_cost(cost)?;
                if !is_selected.map_err(|error| failed(error.cause()))? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    pub fn tolerates<'a>(&self, mut taints: impl Iterator<Item = &'a DeviceTaint>) -> bool {
        taints.all(|taint| {
            !matches!(&*taint.effect, "NoSchedule" | "NoExecute")
                || self.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint))
        })
    }

    /// Whether a list of request names includes this request. An empty list includes all.
    pub fn is_named_in(&self, names: &Option<Vec<String>>) -> bool {
        let request = self.name.split('/').next();
        let names = names.as_deref().unwrap_or_default();
        names.is_empty() || names.iter().any(|name| *name == self.name || Some(&**name) == request)
    }
}
