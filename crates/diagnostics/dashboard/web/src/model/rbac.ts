import type { ClusterRole, RoleBinding } from "kubernetes-types/rbac/v1.js";
import { defineResource } from "./resources.ts";
import type { KubeObject } from "./types.ts";

export type Role = KubeObject & Omit<ClusterRole, "kind">;
export type Binding = KubeObject & Omit<RoleBinding, "kind">;

export const RBAC_VERSION = "rbac.authorization.k8s.io/v1";
export const RBAC = {
  roles: defineResource(RBAC_VERSION, "Role", "roles"),
  roleBindings: defineResource(RBAC_VERSION, "RoleBinding", "rolebindings"),
  clusterRoles: defineResource(RBAC_VERSION, "ClusterRole", "clusterroles", false),
  clusterRoleBindings: defineResource(RBAC_VERSION, "ClusterRoleBinding", "clusterrolebindings", false),
  serviceAccounts: defineResource("v1", "ServiceAccount", "serviceaccounts"),
};

/** Returns whether a binding grants this role, or applies to this ServiceAccount directly or through a group. */
export function binds({ roleRef, subjects = [], metadata }: Binding, object: KubeObject): boolean {
  const { namespace, name } = object.metadata;
  if (object.kind !== "ServiceAccount")
    return roleRef.kind === object.kind && roleRef.name === name && (!namespace || namespace === metadata.namespace);
  const groups = ["system:authenticated", "system:serviceaccounts", `system:serviceaccounts:${namespace}`];
  return subjects.some((subject) => {
    if (subject.kind === "Group") return groups.includes(subject.name);
    if (subject.kind === "User") return subject.name === `system:serviceaccount:${namespace}:${name}`;
    return subject.name === name && (subject.namespace || metadata.namespace) === namespace;
  });
}
