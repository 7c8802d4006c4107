//! Requests about users and ACLs.

use kafka_protocol::ResponseError::ResourceNotFound;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest,
    DescribeUserScramCredentialsRequest,
};

use super::{Client, Result, check, text};

/// A user and a SCRAM mechanism: 1 is SHA-256, and 2 is SHA-512.
pub(crate) type CredentialKey<'a> = (&'a str, i8);

/// Fills in the fields that the three ACL requests share: allow reading a topic, by its literal name.
macro_rules! allow_read {
    ($type:ty) => {
        <$type>::default().with_operation(3).with_permission_type(3)
    };
}
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;

impl Client {
    /// Sets or deletes a credential. Its iterations, 4,096 or more, tell it from others without the cost of
    /// hashing a password.
    pub(crate) async fn set_credential(
        &self,
        node: i32,
        (user, mechanism): CredentialKey<'_>,
        iterations: Option<i32>,
    ) -> Result<()> {
        let mut request = AlterUserScramCredentialsRequest::default();
        if let Some(iterations) = iterations {
            let new = ScramCredentialUpsertion::default().with_name(text(user)).with_mechanism(mechanism);
            let new = new.with_iterations(iterations).with_salt(vec![1; 32].into());
            request.upsertions.push(new.with_salted_password(vec![2; 32 * mechanism as usize].into()));
        } else {
            request
                .deletions
                .push(ScramCredentialDeletion::default().with_name(text(user)).with_mechanism(mechanism));
        }
        check(self.call(node, &request, 0).await?.results[0].error_code)
    }

    /// The iterations of a credential, if it exists.
    pub(crate) async fn credential(
        &self,
        node: i32,
        (user, mechanism): CredentialKey<'_>,
    ) -> Result<Option<i32>> {
        let users = Some(vec![UserName::default().with_name(text(user))]);
        let response =
            self.call(node, &DescribeUserScramCredentialsRequest::default().with_users(users), 0).await?;
        check(response.error_code)?;
        let found = response.results[0].credential_infos.iter().find(|it| it.mechanism == mechanism);
        match check(response.results[0].error_code) {
            Ok(()) | Err(ResourceNotFound) => Ok(found.map(|it| it.iterations)),
            Err(error) => Err(error),
        }
    }

    /// Allows a user to read a topic.
    pub(crate) async fn create_acl(&self, node: i32, topic: &str) -> Result<()> {
        let acl = allow_read!(AclCreation).with_resource_type(TOPIC).with_resource_pattern_type(LITERAL);
        let acl =
            acl.with_resource_name(text(topic)).with_principal(text("User:reader")).with_host(text("*"));
        let request = CreateAclsRequest::default().with_creations(vec![acl]);
        check(self.call(node, &request, 3).await?.results[0].error_code)
    }

    pub(crate) async fn delete_acl(&self, node: i32, topic: &str) -> Result<()> {
        let filter = allow_read!(DeleteAclsFilter).with_resource_type_filter(TOPIC).with_host_filter(None);
        let filter = filter.with_resource_name_filter(Some(text(topic))).with_principal_filter(None);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        let result = self.call(node, &request, 3).await?.filter_results.remove(0);
        check(result.error_code).and(result.matching_acls.iter().try_for_each(|it| check(it.error_code)))
    }

    pub(crate) async fn has_acl(&self, node: i32, topic: &str) -> Result<bool> {
        let filter = allow_read!(DescribeAclsRequest).with_resource_type_filter(TOPIC).with_host_filter(None);
        let filter = filter.with_resource_name_filter(Some(text(topic))).with_principal_filter(None);
        let response = self.call(node, &filter, 3).await?;
        check(response.error_code).map(|()| !response.resources.is_empty())
    }
}
