//! What a client may do with a resource, as a set of bits (KIP-430).

use crate::security::{Access, Operation, Resource};

/// Bits by Kafka's numbers of operations.
pub(crate) fn operations(access: &Access, resource: Resource<'_>) -> i32 {
    let possible: &[(Operation, u32)] = match resource {
        Resource::Topic(_) => &[
            (Operation::Read, 3),
            (Operation::Write, 4),
            (Operation::Create, 5),
            (Operation::Delete, 6),
            (Operation::Alter, 7),
            (Operation::Describe, 8),
            (Operation::DescribeConfigs, 10),
            (Operation::AlterConfigs, 11),
        ],
        Resource::Group(_) => &[(Operation::Read, 3), (Operation::Delete, 6), (Operation::Describe, 8)],
        _ => &[
            (Operation::Create, 5),
            (Operation::Alter, 7),
            (Operation::Describe, 8),
            (Operation::DescribeConfigs, 10),
            (Operation::AlterConfigs, 11),
            (Operation::IdempotentWrite, 12),
        ],
    };
    let allowed = possible.iter().filter(|(operation, _)| access.would_allow(*operation, resource));
    let cluster_action = resource == Resource::Cluster && access.allows_cluster_action();
    allowed.fold(i32::from(cluster_action) << 9, |bits, (_, number)| bits | 1 << number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::Principal;

    #[test]
    fn the_cluster_has_kafkas_seven_operations() {
        let bits: i32 = [5, 7, 8, 9, 10, 11, 12].iter().map(|number| 1 << number).sum();
        assert_eq!(operations(&Access::everything(Principal::anonymous()), Resource::Cluster), bits);
        assert_eq!(operations(&Access::nothing(Principal::anonymous()), Resource::Cluster), 0);
    }
}
