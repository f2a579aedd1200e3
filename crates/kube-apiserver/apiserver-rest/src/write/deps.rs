//! The dependencies of the verbs that write: one resource's store, and an admission chain.

use api::{ApiError, meta};
use apiserver_admission::chain::{self, AdmissionContext};
use apiserver_admission::dynamic::type_checking;
use apiserver_admission::operation::Operation;
use apiserver_admission::plugin;
use apiserver_admission::resource_quota::evaluator::Charge;
use apiserver_model::authz::Attributes;
use apiserver_model::catalog::Kind;
use apiserver_model::options::Deletion;
use apiserver_request::request::{Request, Writer};
use apiserver_storage::keyed_mutex::KeyedMutex;
use apiserver_storage::objects::Objects;
use futures::future::BoxFuture;
use registry::{Changed, Draft};
use serde_json::Value;

use super::WriteContext;
use super::allocation::Allocated;

/// Everything that create, update, patch and delete need for one resource.
pub(crate) struct WriteDeps<'a> {
    pub objects: Objects<'a>,
    pub admission: Box<dyn AdmissionChain + 'a>,
    /// Serializes conflicting writers of one object.
    pub locks: &'a KeyedMutex,
    /// Whether the GenericWorkload feature gate is enabled.
    pub generic_workload: bool,
    /// Set only for Services, whose allocator also writes IPAddresses and Endpoints.
    pub services: Option<&'a dyn WriteContext>,
}

impl<'a> WriteDeps<'a> {
    /// Selects the parts of a server that the resource of `kind` uses, in any of its versions.
    pub fn of(api: &'a dyn WriteContext, kind: &Kind) -> Self {
        Self {
            objects: Objects::of(api, kind),
            admission: Box::new(ConfiguredChain(api)),
            locks: api.write_locks(),
            generic_workload: api.generic_workload(),
            services: kind.is("", "services").then_some(api),
        }
    }

    /// Allocates the ClusterIPs and NodePorts of a Service. Pass the result to [`Self::finish`].
    pub async fn allocate_for_service(&self, write: Write<'_>, new: &mut Draft) -> Result<Option<Allocated>, ApiError> {
        let Some(api) = self.services else { return Ok(None) };
        let service = new.edit(Changed::Spec);
        Box::pin(api.services().allocate(api, write.kind, write.old, service, write.writer.dry_run)).await.map(Some)
    }

    /// Releases the allocations that the Service does not use, depending on whether it was written.
    pub async fn finish(&self, allocated: Option<Allocated>, service: &Value, written: Result<bool, &ApiError>) {
        if let Some((api, allocated)) = self.services.zip(allocated) {
            Box::pin(allocated.finish(api, service, written)).await;
        }
    }

    pub async fn release_deleted_service(&self, kind: &Kind, service: &Value, dry_run: bool) {
        if let Some(api) = self.services {
            Box::pin(api.services().release(api, kind, service, dry_run)).await;
        }
    }

    /// Drops the fields whose feature gates are off.
    pub fn drop_gated(&self, write: Write<'_>, new: &mut Draft) {
        if registry::kinds::pod_group::uses_scheduling_group(new) {
            super::drop_gated(self.generic_workload, write.kind, new.edit(Changed::Anything), write.old);
        }
    }
}

/// A create or an update, as admission sees it.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub kind: &'a Kind,
    pub writer: &'a Writer<'a>,
    pub subresource: &'a str,
    /// The stored object, or `None` for a create.
    pub old: Option<&'a Value>,
    /// Whether the objects are abridged. Webhooks and policies that were added since then must not see them.
    pub is_abridged: bool,
}

pub(crate) type AdmissionFuture<'a, T = ()> = BoxFuture<'a, Result<T, ApiError>>;

/// The decisions of a write that depend on other objects or on the server's configuration.
pub(crate) trait AdmissionChain: Send + Sync {
    /// Checks that a PUT or an apply may create its object.
    fn authorize_create(&self, request: &Request) -> Result<(), ApiError>;

    /// Returns whether a webhook or policy has a rule for this status write.
    fn has_status_rules<'a>(&'a self, kind: &'a Kind, writer: &'a Writer<'a>) -> AdmissionFuture<'a, bool>;

    fn mutate<'a>(&'a self, write: Write<'a>, new: &'a mut Draft) -> AdmissionFuture<'a>;

    /// Records type-checking warnings in the status of a ValidatingAdmissionPolicy.
    fn type_check(&self, kind: &Kind, new: &mut Draft);

    fn validate<'a>(&'a self, write: Write<'a>, new: &'a Draft) -> AdmissionFuture<'a>;

    /// Checks the permissions that depend on the changed fields, for an update that failed validation.
    fn authorize_fields(&self, write: Write<'_>, new: &Value) -> Result<(), ApiError>;

    /// Charges the write to the quotas of its namespace.
    fn charge_quota<'a>(&'a self, write: Write<'a>, new: &'a Value) -> AdmissionFuture<'a, Charge>;

    /// Releases the charge of a write that did not happen.
    fn refund_quota(&self, charge: Charge) -> BoxFuture<'_, ()>;

    /// Returns the store key and revision of the namespace that accepts a new object, if the create depends on one.
    ///
    /// With `fresh`, it first waits for the caches to catch up with the store.
    fn active_namespace<'a>(
        &'a self,
        write: Write<'a>,
        new: &'a Value,
        fresh: bool,
    ) -> AdmissionFuture<'a, Option<(String, u64)>>;

    fn delete<'a>(
        &'a self,
        kind: &'a Kind,
        writer: &'a Writer<'a>,
        old: &'a Value,
        options: &'a Deletion,
    ) -> AdmissionFuture<'a>;
}

/// The plugins, policies, webhooks and quotas that are configured in a cluster.
pub(crate) struct ConfiguredChain<'a>(pub &'a dyn AdmissionContext);

impl ConfiguredChain<'_> {
    fn attributes<'a>(&'a self, write: Write<'a>) -> plugin::Attributes<'a> {
        let operation = if write.old.is_some() { Operation::Update } else { Operation::Create };
        let attributes = chain::attributes(self.0, write.kind, write.writer, operation, write.subresource, write.old);
        plugin::Attributes { is_abridged: write.is_abridged, ..attributes }
    }
}

impl AdmissionChain for ConfiguredChain<'_> {
    fn has_status_rules<'a>(&'a self, kind: &'a Kind, writer: &'a Writer<'a>) -> AdmissionFuture<'a, bool> {
        chain::has_dynamic_rules(self.0, chain::attributes(self.0, kind, writer, Operation::Update, "status", None))
    }

    fn authorize_create(&self, request: &Request) -> Result<(), ApiError> {
        let attributes = Attributes { verb: "create".to_owned(), ..Attributes::from(&request.info) };
        self.0.authorizer().authorize(&request.user, &attributes)
    }

    fn mutate<'a>(&'a self, write: Write<'a>, new: &'a mut Draft) -> AdmissionFuture<'a> {
        Box::pin(async move {
            // The chain reports its edits when it returns.
            let changed = chain::mutate(self.0, self.attributes(write), new.edit(Changed::Nothing)).await?;
            new.edit(changed);
            Ok(())
        })
    }

    fn type_check(&self, kind: &Kind, new: &mut Draft) {
        if kind.is("admissionregistration.k8s.io", "validatingadmissionpolicies") {
            type_checking::update_status(&self.0.catalog(), kind, new.edit(Changed::Anything));
        }
    }

    fn validate<'a>(&'a self, write: Write<'a>, new: &'a Draft) -> AdmissionFuture<'a> {
        chain::validate(self.0, self.attributes(write), new)
    }

    fn charge_quota<'a>(&'a self, write: Write<'a>, new: &'a Value) -> AdmissionFuture<'a, Charge> {
        chain::charge_quota(self.0, self.attributes(write), new)
    }

    fn authorize_fields(&self, write: Write<'_>, new: &Value) -> Result<(), ApiError> {
        chain::authorize_claim_status(&self.attributes(write), new)
    }

    fn refund_quota(&self, charge: Charge) -> BoxFuture<'_, ()> {
        Box::pin(charge.refund(self.0))
    }

    fn active_namespace<'a>(
        &'a self,
        write: Write<'a>,
        new: &'a Value,
        fresh: bool,
    ) -> AdmissionFuture<'a, Option<(String, u64)>> {
        Box::pin(async move {
            if fresh {
                self.0.caches().wait_until_fresh().await?;
            }
            let revision = chain::active_namespace_revision(&self.attributes(write), new).await?;
            let namespaces = || self.0.caches().resource(&self.0.cached("namespaces").kind);
            Ok(revision.map(|revision| (namespaces().key("", meta::namespace(new)), revision)))
        })
    }

    fn delete<'a>(
        &'a self,
        kind: &'a Kind,
        writer: &'a Writer<'a>,
        old: &'a Value,
        options: &'a Deletion,
    ) -> AdmissionFuture<'a> {
        chain::admit_delete(self.0, kind, writer, old, options)
    }
}
