//! The Auth service: users, roles and tokens.

use tonic::{Request, Response, Status};

use super::Context;
use super::authentication::Credentials;
use crate::auth::{AuthEffect, Error, PermissionChecker, Principal};
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::{self, auth_change::Change, command::Op as Command};
use crate::state::{Outcome, State};
use crate::token::{SimpleTokens, Tokens};

/// The most times that a password is verified if users or roles keep changing meanwhile.
const MAX_ATTEMPTS: usize = 10;

pub struct Auth(pub Context);

type Header = Option<pb::ResponseHeader>;

impl Auth {
    async fn propose_change<T>(&self, r: Request<T>, change: impl FnOnce(T) -> Change) -> Result<Header, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let change = kvraft::AuthChange { change: Some(change(r)) };
        match self.0.propose(principal, Command::Auth(change)).await? {
            Outcome::Auth(_) => Ok(self.0.shared.current_header()),
            _ => unreachable!("unexpected result type for a change of the users or roles"),
        }
    }

    /// Runs a linearizable read of the users and roles, if the principal is permitted to.
    async fn read<T, A>(
        &self,
        r: Request<T>,
        permitted: impl FnOnce(PermissionChecker<'_>, &T) -> Result<(), Error>,
        read: impl FnOnce(&State, &T, Header) -> Result<A, Error>,
    ) -> Result<Response<A>, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        self.0.read_index().await?;
        let state = self.0.shared.state.read();
        permitted(state.auth.permission_checker(&principal), &r)?;
        let header = Some(self.0.shared.header(state.kv.revision()));
        Ok(Response::new(read(&state, &r, header)?))
    }

    /// Issues a token that every member accepts, for a password that was verified at the auth `revision`.
    async fn issue_token(&self, user: &str, revision: u64) -> Result<String, RequestError> {
        let authenticate = kvraft::Authenticate { user: user.to_owned(), token: SimpleTokens::random_part(), revision };
        let change = kvraft::AuthChange { change: Some(Change::Authenticate(authenticate)) };
        match self.0.propose(Principal::Anonymous, Command::Auth(change)).await? {
            Outcome::Auth(AuthEffect::Assigned { token, .. }) => Ok(token),
            _ => unreachable!("to authenticate assigns a token"),
        }
    }

    /// Hashes a password only for an authorized request, so that other clients cannot keep the CPUs busy.
    async fn hash_password<T>(&self, r: &Request<T>, password: String) -> Result<String, Status> {
        let principal = self.0.authenticate_credentials(&Credentials::of(r)).await?;
        self.0.read_index().await?;
        self.0.shared.state.read().auth.permission_checker(&principal).require_admin()?;
        self.0.shared.authenticator.hash(password).await
    }
}

#[tonic::async_trait]
impl pb::auth_server::Auth for Auth {
    async fn authenticate(
        &self,
        r: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let r = r.into_inner();
        self.0.read_index().await?;
        for _ in 0..MAX_ATTEMPTS {
            let (hash, revision) = {
                let state = self.0.shared.state.read();
                (state.auth.password_hash(&r.name)?, state.auth.revision())
            };
            self.0.shared.authenticator.verify(r.password.clone(), hash).await?;
            let token = match &self.0.shared.authenticator.tokens {
                Tokens::Jwt(jwt) => jwt.assign(&r.name, revision).map_err(|e| Status::unknown(format!("auth: {e}")))?,
                Tokens::Simple(_) => match self.issue_token(&r.name, revision).await {
                    Err(RequestError::Auth(Error::OldRevision)) => continue,
                    assigned => assigned?,
                },
            };
            return Ok(Response::new(pb::AuthenticateResponse { header: self.0.shared.current_header(), token }));
        }
        Err(Error::OldRevision.into())
    }

    async fn auth_enable(&self, r: Request<pb::AuthEnableRequest>) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let header = self.propose_change(r, Change::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        r: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let header = self.propose_change(r, Change::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn user_add(
        &self,
        mut r: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        if r.get_ref().name.is_empty() {
            return Err(Error::UserEmpty.into());
        }
        let password = std::mem::take(&mut r.get_mut().password);
        let no_password = r.get_ref().options.is_some_and(|options| options.no_password);
        r.get_mut().hashed_password =
            if no_password { String::new() } else { self.hash_password(&r, password).await? };
        let header = self.propose_change(r, Change::UserAdd).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_delete(
        &self,
        r: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let header = self.propose_change(r, Change::UserDelete).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    /// An empty password is stored as a hash that no password matches.
    async fn user_change_password(
        &self,
        mut r: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let password = std::mem::take(&mut r.get_mut().password);
        r.get_mut().hashed_password =
            if password.is_empty() { String::new() } else { self.hash_password(&r, password).await? };
        let header = self.propose_change(r, Change::UserChangePassword).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        r: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let header = self.propose_change(r, Change::UserGrantRole).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        r: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let header = self.propose_change(r, Change::UserRevokeRole).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, r: Request<pb::AuthRoleAddRequest>) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let header = self.propose_change(r, Change::RoleAdd).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_delete(
        &self,
        r: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let header = self.propose_change(r, Change::RoleDelete).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        r: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let header = self.propose_change(r, Change::RoleGrantPermission).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        r: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let header = self.propose_change(r, Change::RoleRevokePermission).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }

    async fn auth_status(&self, r: Request<pb::AuthStatusRequest>) -> Result<Response<pb::AuthStatusResponse>, Status> {
        self.read(
            r,
            |guard, _| guard.require_admin(),
            |state, _, header| {
                let (enabled, auth_revision) = (state.auth.enabled(), state.auth.revision());
                Ok(pb::AuthStatusResponse { header, enabled, auth_revision })
            },
        )
        .await
    }

    async fn user_get(&self, r: Request<pb::AuthUserGetRequest>) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        self.read(
            r,
            |guard, r| guard.check_user_get(&r.name),
            |state, r, header| Ok(pb::AuthUserGetResponse { header, roles: state.auth.roles_of(&r.name)? }),
        )
        .await
    }

    async fn user_list(
        &self,
        r: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        self.read(
            r,
            |guard, _| guard.require_admin(),
            |state, _, header| Ok(pb::AuthUserListResponse { header, users: state.auth.users() }),
        )
        .await
    }

    async fn role_get(&self, r: Request<pb::AuthRoleGetRequest>) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        self.read(
            r,
            |guard, r| guard.check_role_get(&r.role),
            |state, r, header| Ok(pb::AuthRoleGetResponse { header, perm: state.auth.permissions_of(&r.role)? }),
        )
        .await
    }

    async fn role_list(
        &self,
        r: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        self.read(
            r,
            |guard, _| guard.require_admin(),
            |state, _, header| Ok(pb::AuthRoleListResponse { header, roles: state.auth.roles() }),
        )
        .await
    }
}
